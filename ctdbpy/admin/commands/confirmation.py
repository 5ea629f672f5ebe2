# SPDX-License-Identifier: GPL-3.0-or-later
"""What a change would cost the clients: `ok_to_stop`, and the warnings in questions and answers."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from ctdbpy.admin.commands import holders
from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.definition import DEFINITIONS, Command, Role, command
from ctdbpy.client.addresses import parse_address
from ctdbpy.client.connection import NoDaemon, TimeUp
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.targets import unknown_node_error
from ctdbpy.diagnosis.checks.findings import format_nodes
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.maintenance import bricks, impact
from ctdbpy.maintenance.departure import describe_deadline
from ctdbpy.wire.constants import NodeFlag


@dataclass(frozen=True, slots=True)
class Danger(Answer):
    """Something that clients would lose.

    Attributes:
        cause: `majority`, `lock`, `stale_databases`, `role`, `no_node`, `site`, `shares`, `addresses`,
            `no_leader` or `storage`.
    """

    cause: str
    text: str


@dataclass(frozen=True, slots=True)
class StopCheck(Answer):
    """Whether the cluster keeps serving without some nodes."""

    is_ok: bool
    text: str
    dangers: tuple[Danger, ...] = ()


@command("Nodes", Role.VIEW)
def ok_to_stop(
    cluster: Cluster, *, nodes: tuple[int, ...] = (), action: str = "shutdown", address: str = ""
) -> StopCheck:
    """Check whether the cluster keeps serving without these nodes. Nothing is changed.

    Args:
        nodes: The nodes that would leave together. Default: this node.
        action: `shutdown` (also for a reboot), `stop` (also for drain and ban) or `disable`.
        address: Check instead whether the nodes can give up this public address.
    """
    return _check(cluster, nodes=nodes, action=action, address=address, with_host=action == "shutdown")


def _check(
    cluster: Cluster, *, nodes: tuple[int, ...], action: str, address: str, with_host: bool = False
) -> StopCheck:
    if action not in impact.ACTIONS:
        raise InvalidArgument(f"cannot check action '{action}': there are {', '.join(impact.ACTIONS)}")
    address = address and parse_address(address).host
    pnns = sorted(set(nodes)) or [cluster.connection.pnn]
    facts = impact.collect(cluster.connection)
    for pnn in pnns:
        if pnn not in facts.nodes:
            raise unknown_node_error(cluster.connection, pnn)
    found = impact.dangers(facts, impact.after(facts, pnns, action, address))
    if with_host and not address:
        answering = [pnn for pnn in pnns if not facts.nodes[pnn].flags & NodeFlag.DISCONNECTED]
        found += bricks.dangers(bricks.collect(cluster.connection, answering))
    dangers = tuple(Danger(*each) for each in found)
    verb = f"take {address} from" if address else action.replace("shutdown", "shut down")
    text = f"ok to {verb} {format_nodes(pnns)}"
    return StopCheck(not dangers, f"not {text}: {_join(dangers)}" if dangers else text, dangers)


@dataclass(frozen=True, slots=True)
class Question(Answer):
    """What a user has to confirm. `warning` says which service ends; it is then a part of `text`."""

    text: str | None
    warning: str | None = None


def question(cluster: Cluster, command: Command, arguments: Mapping[str, Any]) -> Question:
    """The question for a command with these arguments, in the present state of the cluster."""
    return build_question(lambda function, **given: function(cluster, **given), command, arguments)


def build_question(run: Callable[..., Any], command: Command, arguments: Mapping[str, Any]) -> Question:
    """Like `question`. `run` runs a command, locally or through the API."""
    definition, pnn = DEFINITIONS[command], arguments.get("node")
    if definition.confirmation is None:
        return Question(None)
    text = definition.confirmation.format_map(
        {**arguments, "node": "this node" if pnn is None else f"node {pnn}"}
    )
    if definition.question is not None:
        with suppress(ClientError):  # The API may be that of an older release.
            text = definition.question(run, arguments)
    warning = _warning(partial(run, ok_to_stop), command, pnn, str(arguments.get("address", "")))
    if warning:
        # The second clause describes the usual outcome, which does not apply.
        text = f"{re.split('[;:] ', text)[0]}. WARNING: {warning}"
    if definition.names_holders:
        if "clients_limit_s" in arguments and not warning:
            gives_up = bool(arguments.get("give_up"))
            text += f"; {describe_deadline(arguments['clients_limit_s'], gives_up=gives_up)}"
        with suppress(ClientError):  # The API may be that of an older release.
            found = run(holders.drain_holders, node=pnn)
            if found.total:
                text += (
                    f"; these SMB locks and writers break if their clients are cut off: {holders.name(found)}"
                )
            text = "; ".join([text, *found.warnings])
    return Question(text, warning)


@contextmanager
def warned(cluster: Cluster, command: Command, pnn: int | None, address: str = "") -> Iterator[str | None]:
    """Yield the warning for a command's answer. A timeout gets it, too, since the change may be made."""
    warning = _warning(partial(_check, cluster), command, pnn, address)
    if pnn is not None and DEFINITIONS[command].impact in ("stop", "shutdown"):
        warning = "; ".join(filter(None, [warning, impact.describe_manager(cluster.connection, pnn)])) or None
    try:
        yield warning
    except TimeUp as error:
        if warning:
            error.args = (f"{error}; {warning}",)
        raise


def predict(cluster: Cluster, change: Callable[[impact.ClusterFacts], impact.ClusterFacts]) -> str | None:
    """The warning for a change that asks no question. It never keeps the command from running."""
    try:
        now = impact.collect(cluster.connection)
        return "; ".join(text for _cause, text in impact.dangers(now, change(now))) or None
    except ClientError as error:
        return f"the effect is unknown: {error}"


def _warning(check: Callable[..., StopCheck], command: Command, pnn: int | None, address: str) -> str | None:
    if not (action := DEFINITIONS[command].impact):
        return None
    try:
        return (
            _join(check(nodes=() if pnn is None else (pnn,), action=action, address=address).dangers) or None
        )
    except (NoDaemon, NotFound, InvalidArgument):
        return None  # The command itself reports that.
    except ClientError as error:
        # The command must stay usable with a node that hangs, and with the API of an older release.
        return f"the effect is unknown: {error}"


def _join(dangers: tuple[Danger, ...]) -> str:
    return "; ".join(each.text for each in dangers)

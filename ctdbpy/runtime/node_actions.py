# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs node actions on one node or on several at once."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict
from typing import Any, Final, ParamSpec, TypeVar

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.errors import ClientError
from ctdbpy.runtime.declarations import Action
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import ACTION_FAILED, ACTION_TIMEOUT_S

P = ParamSpec("P")
R = TypeVar("R")

#: The node needs some more seconds to kill an action that has timed out.
_TIMEOUT_S: Final = ACTION_TIMEOUT_S + 8


def run_on_nodes(
    connection: Connection, nodes: Iterable[int], action: Action[P, R], /, *args: P.args, **kwargs: P.kwargs
) -> tuple[dict[int, R], dict[int, str]]:
    """Returns the results and the errors, both by pnn. Give the action's arguments by keyword."""
    assert not args
    return ask_nodes(connection, nodes, action.name, kwargs, _TIMEOUT_S)


def ask_nodes(
    connection: Connection, nodes: Iterable[int], name: str, arguments: Mapping[str, object], timeout_s: float
) -> tuple[dict[int, Any], dict[int, str]]:
    """`run_on_nodes` for a caller that cannot wait as long as an action may take."""
    pnns = list(nodes)
    request = json.dumps({"action": name, "arguments": arguments, "author": asdict(connection.author)})
    replies = connection.controls(Control.RUN_ACTION, request, nodes=pnns, timeout_s=timeout_s)
    results: dict[int, Any] = {}
    errors: dict[int, str] = {}
    for pnn in pnns:
        if (reply := replies.get(pnn)) is None:
            errors[pnn] = f"no answer within {timeout_s:g} s"
        elif reply.status == 0:
            results[pnn] = json.loads(reply.data)
        elif reply.status == ACTION_FAILED:
            errors[pnn] = reply.error
        else:
            errors[pnn] = _explain_refusal(connection, pnn, reply.error or str(reply.status))
    return results, errors


def _explain_refusal(connection: Connection, pnn: int, error: str) -> str:
    """Why a daemon has not run an action. This node's daemon answers for a node that it does not reach."""
    if pnn not in connected(Cluster(connection).nodes()):
        return "it cannot be reached"
    return f"it does not answer, or runs an older release ({error})"


def start_on_nodes(connection: Connection, nodes: Iterable[int], name: str) -> None:
    """Start an action, and wait for neither its end nor its errors."""
    for pnn in nodes:
        connection.tell(Control.RUN_ACTION, json.dumps({"action": name, "arguments": {}}), destnode=pnn)
    # The daemon has sent them on when it answers this.
    connection.control(Control.PING)


def require_all(outcome: tuple[dict[int, R], dict[int, str]]) -> dict[int, R]:
    """The results of `run_on_nodes`. Raises ClientError with the first error."""
    results, errors = outcome
    for pnn, error in errors.items():
        raise ClientError(f"node {pnn}: {error}")
    return results


def run_on_node(
    connection: Connection, pnn: int, action: Action[P, R], /, *args: P.args, **kwargs: P.kwargs
) -> R:
    """Returns the action's result. Raises ClientError."""
    results, errors = run_on_nodes(connection, [pnn], action, *args, **kwargs)
    if errors:
        raise ClientError(f"node {pnn}: {errors[pnn]}")
    return results[pnn]

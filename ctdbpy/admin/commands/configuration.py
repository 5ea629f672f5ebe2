# SPDX-License-Identifier: GPL-3.0-or-later
"""Settings: what a node runs with, tunables, and the log level."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.admin.commands.answers import Answer, Done
from ctdbpy.admin.commands.targets import target
from ctdbpy.admin.configuration.comparison import ask_nodes, compare, mistakes, skewed_clocks, troubles
from ctdbpy.admin.configuration.rollback import ROLLBACK_AFTER_S
from ctdbpy.admin.configuration.rollout import carry_out, make_plan
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.config.facts import parse_facts
from ctdbpy.config.parsing.loglevels import LOG_LEVELS, parse_log_level
from ctdbpy.config.parsing.quantities import spoken, whole_number
from ctdbpy.config.parsing.values import Invalid
from ctdbpy.errors import ClientError
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.extensions import GIVEN_FILE
from ctdbpy.wire.structures import (
    ConfigurationAction,
    ConfigurationReport,
    ConfigurationRequest,
    TunableValue,
    VarList,
)
from ctdbpy.wire.tunables import OWN_TUNABLES, find_tunable

_OBSOLETE: Final = 1
_MOST: Final = 2**32 - 1


@dataclass(frozen=True, slots=True)
class Settings(Answer):
    """What a node runs with: settings by name, such as `[cluster] quorum` or `tunable MonitorInterval`.

    source: The file or directory that they come from.
    """

    node: int
    source: str
    settings: Mapping[str, str]
    name: str | None = None


@dataclass(frozen=True, slots=True)
class Tunable(Answer):
    """A tunable, its value on the asked node, and its default."""

    tunable: str
    value: int
    default: int | None
    unit: str
    meaning: str


@dataclass(frozen=True, slots=True)
class TunableList(Answer):
    """The tunables of a node."""

    tunables: tuple[Tunable, ...]


@dataclass(frozen=True, slots=True)
class TunableSet(Answer):
    """A tunable has a new value until the daemon of the node ends."""

    done: str
    tunable: str
    value: int
    node: int
    name: str | None = None


@dataclass(frozen=True, slots=True)
class LogLevel(Answer):
    """How much a node's daemon logs: `ERROR`, `WARNING`, `NOTICE`, `INFO` or `DEBUG`."""

    node: int
    log_level: str
    name: str | None = None


def show(cluster: Cluster, *, node: int | None = None) -> Settings:
    """The settings that a node's daemon runs with."""
    number = target(cluster.connection, node)
    request = ConfigurationRequest(ConfigurationAction.READ)
    reply = cluster.connection.control(Control.CONFIGURE, request, destnode=number)
    if reply.status != 0:
        raise ClientError(f"cannot ask for the configuration: the daemon of node {number} is not ctdbpyd")
    report: ConfigurationReport = decode_reply(Control.CONFIGURE, reply.data)
    return Settings(number, report.source, parse_facts(report.running))


# -- the cluster file --------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ConfigurationFinding(Answer):
    """A mistake that has to be corrected (`error`), or a hint (`warning`)."""

    level: str
    text: str


@dataclass(frozen=True, slots=True)
class Checked(Answer):
    """What the nodes find. Without an `error` they can use the configuration."""

    findings: tuple[ConfigurationFinding, ...]


@dataclass(frozen=True, slots=True)
class Restart(Answer):
    """A node that has to be restarted before it uses these settings."""

    node: int
    settings: tuple[str, ...]
    name: str | None = None


@dataclass(frozen=True, slots=True)
class Applied(Answer):
    """A cluster file has been brought to all nodes, or with `dry_run` would be.

    changes: In words. kept: Nodes that have stored it. new: Nodes that are not in the cluster yet, and need a
    copy. failed: What did not work. restart: What nodes use only after a restart. rolled_back: Why the change
    was rolled back; then `failed` says so, too. warnings: Dangers of the change.
    """

    changes: tuple[str, ...]
    kept: tuple[int, ...] = ()
    new: tuple[int, ...] = ()
    failed: tuple[str, ...] = ()
    restart: tuple[Restart, ...] = ()
    rolled_back: str = ""
    warnings: tuple[str, ...] = ()


def check(cluster: Cluster, *, text: str = "") -> Checked:
    """Have all nodes look for mistakes: in a cluster file, or without `text` in their present configuration.

    `ctdbctl config check` on a node also looks at that host and at the network.
    """
    connection = cluster.connection
    action = ConfigurationAction.CHECK if text else ConfigurationAction.READ
    began_us = time.time_ns() // 1000
    nodes = connected(cluster.nodes())
    reports, found = ask_nodes(connection, ConfigurationRequest(action, text), nodes)
    found += skewed_clocks(reports, began_us, time.time_ns() // 1000)
    found += mistakes(reports, (), None)
    found += compare(reports, is_file=bool(text))
    found += troubles(connection)
    return Checked(tuple(ConfigurationFinding(each.level, each.text) for each in found))


def apply(
    cluster: Cluster,
    *,
    text: str,
    dry_run: bool = False,
    skip_unreachable: bool = False,
    rollback_after_s: int | None = None,
) -> Applied:
    """Bring a cluster file to every node, and use what needs no restart.

    If a node finds a mistake, nothing is changed on any node. Programs that run as root can only be changed
    by `ctdbctl config apply` on a node. skip_unreachable: Leave out nodes that cannot be reached.
    rollback_after_s: Roll the change back if the cluster does not serve as before within this time; 30 by
    default, 0 for never.
    """
    plan = make_plan(cluster, text, Path(GIVEN_FILE), skip_unreachable=skip_unreachable)
    changes = tuple(plan.told())
    if dry_run:
        return Applied(changes, warnings=plan.warnings)
    limit_s = ROLLBACK_AFTER_S if rollback_after_s is None else rollback_after_s
    done = carry_out(cluster, plan, lambda pnn, why: [f"node {pnn}: {why}"], rollback_after_s=limit_s)
    if done.rolled_back:
        return Applied(changes, failed=done.failed, rolled_back=done.rolled_back)
    restarts = (Restart(pnn, tuple(names)) for pnn, names in plan.restarts().items())
    return Applied(
        changes,
        plan.reachable,
        plan.fresh,
        done.failed,
        tuple(restarts),
        "",
        (*plan.warnings, *done.warnings),
    )


# -- tunables -----------------------------------------------------------------------------------------


def tunables(cluster: Cluster, *, node: int | None = None) -> TunableList:
    """All tunables of a node, and what they mean."""
    connection = cluster.connection
    number = target(connection, node)
    listed: VarList = connection.ask(Control.LIST_TUNABLES, destnode=number)
    found = []
    for name in (*listed.names, *_own()):
        value = _value(connection, name, number)
        if value is not None:
            found.append(_described(name, value))
    return TunableList(tuple(found))


def get_tunable(cluster: Cluster, *, tunable: str, node: int | None = None) -> Tunable:
    """One tunable of a node."""
    number = target(cluster.connection, node)
    name = known_tunable(cluster.connection, tunable, number)
    return _described(name, cluster.connection.ask(Control.GET_TUNABLE, name, destnode=number))


def _described(name: str, value: int) -> Tunable:
    spec = find_tunable(name)
    if spec is None:
        return Tunable(name, value, None, "", "")
    return Tunable(name, value, spec.default, spec.unit, spec.meaning)


def set_tunable(cluster: Cluster, *, tunable: str, value: str, node: int | None = None) -> TunableSet:
    """Set a tunable on a node until its daemon ends.

    value: A number in the tunable's unit, or a number with a unit (15s, 5min, 10MB), or yes or no.
    """
    connection = cluster.connection
    number = target(connection, node)
    name = known_tunable(connection, tunable, number)
    unit = unit_of(name)
    try:
        wanted = whole_number(value, unit)
    except Invalid as error:
        raise ClientError(f"cannot set '{name}' to '{value}': {error}") from None
    if wanted > _MOST:
        raise ClientError(f"cannot set '{name}' to '{value}': the most is {_MOST}")
    reply = connection.control(Control.SET_TUNABLE, TunableValue(name, wanted), destnode=number)
    if reply.status == _OBSOLETE:
        raise ClientError(f"cannot set '{name}': it is obsolete and has no effect")
    if reply.status != 0:
        reason = reply.error or f"status {reply.status}"
        raise ClientError(f"cannot set '{name}' to {wanted}: {reason.removeprefix(f'cannot set {name!r}: ')}")
    text = f"{name} is {spoken(wanted, unit)} on node {number}"
    spec = find_tunable(name)
    if spec is not None and spec.is_idle:
        text += f"; it has {spec.meaning}"
    return TunableSet(text, name, wanted, number)


def _own() -> list[str]:
    """ctdbpy's own tunables. LIST_TUNABLES leaves them out, so that its answer is upstream's."""
    return [spec.name for spec in OWN_TUNABLES if not spec.obsolete]


def _value(connection: Connection, name: str, node: int) -> int | None:
    """The value on a node; None if the node does not have the tunable, as with upstream's daemon."""
    reply = connection.control(Control.GET_TUNABLE, name, destnode=node)
    return None if reply.status != 0 else decode_reply(Control.GET_TUNABLE, reply.data)


def unit_of(name: str) -> str:
    """The unit of a tunable."""
    spec = find_tunable(name)
    return spec.unit if spec is not None else ""


def known_tunable(connection: Connection, name: str, node: int) -> str:
    """The tunable with this name, in upper or lower case. Raises ClientError."""
    listed: VarList = connection.ask(Control.LIST_TUNABLES, destnode=node)
    names = (*listed.names, *_own())
    for each in names:
        if each.lower() == name.lower():
            return each
    similar = [each for each in names if name.lower() in each.lower()]
    hint = f"; there are {', '.join(similar[:5])}" if similar else "; see `ctdbctl tunable list`"
    raise ClientError(f"there is no tunable '{name}'{hint}")


# -- the log ------------------------------------------------------------------------------------------


def log_level(cluster: Cluster, *, node: int | None = None) -> LogLevel:
    """How much a node's daemon logs."""
    number = target(cluster.connection, node)
    found = cluster.connection.ask(Control.GET_DEBUG, destnode=number)
    name = max((each for each in LOG_LEVELS.items() if each[1] <= found), key=lambda each: each[1])[0]
    return LogLevel(number, name)


def set_log_level(cluster: Cluster, *, level: str, node: int | None = None) -> Done:
    """Set how much a node's daemon logs, until it ends."""
    number = target(cluster.connection, node)
    wanted = parse_log_level(level)
    if wanted is None:
        raise ClientError(f"cannot set log level '{level}': there are {', '.join(LOG_LEVELS)}")
    cluster.connection.ask(Control.SET_DEBUG, wanted, destnode=number)
    return Done(f"node {number} logs {level.upper()}", number)

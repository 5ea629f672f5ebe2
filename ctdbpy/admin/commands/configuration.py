# SPDX-License-Identifier: GPL-3.0-or-later
"""The running configuration, the cluster file, tunables, and the log level."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.admin.commands.answers import Answer, Done
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.configuration.rollback import ROLLBACK_AFTER_S
from ctdbpy.admin.configuration.rollout import apply_plan, make_plan
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.targets import resolve_node
from ctdbpy.config.facts import parse_facts
from ctdbpy.config.parsing.loglevels import LOG_LEVELS, parse_log_level
from ctdbpy.config.parsing.quantities import format_quantity, parse_quantity
from ctdbpy.config.parsing.values import InvalidValue
from ctdbpy.diagnosis.checks.registry import Scope
from ctdbpy.diagnosis.configuration.comparison import check_nodes
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import (
    GIVEN_FILE,
    ConfigurationOperation,
    ConfigurationReport,
    ConfigurationRequest,
)
from ctdbpy.wire.misc import TunableValue, VarList
from ctdbpy.wire.tunables import OWN_TUNABLES, find_tunable

_STATUS_OBSOLETE: Final = 1
_TUNABLE_MAX: Final = 2**32 - 1


@dataclass(frozen=True, slots=True)
class Settings(Answer):
    """The running configuration of a node.

    Attributes:
        source: The file or directory that it was loaded from.
        settings: Values by name, such as `[cluster] quorum` or `tunable MonitorInterval`.
    """

    node: int
    source: str
    settings: Mapping[str, str]
    name: str | None = None


@dataclass(frozen=True, slots=True)
class Tunable(Answer):
    """A tunable, its value on the queried node, and its default."""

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
    """A tunable has a new value until the node's daemon restarts."""

    done: str
    tunable: str
    value: int
    node: int
    name: str | None = None


@dataclass(frozen=True, slots=True)
class LogLevel(Answer):
    """The log level of a node's daemon: `ERROR`, `WARNING`, `NOTICE`, `INFO` or `DEBUG`."""

    node: int
    log_level: str
    name: str | None = None


# Not VIEW, because the fence command may contain a password.
@command("Configuration", Role.ADMINISTER, read_only=True)
def show(cluster: Cluster, *, node: int | None = None) -> Settings:
    """Show the running configuration of a node's daemon."""
    pnn = resolve_node(cluster.connection, node)
    request = ConfigurationRequest(ConfigurationOperation.READ)
    report: ConfigurationReport | None = cluster.connection.try_ask(Control.CONFIGURE, request, destnode=pnn)
    if report is None:
        raise ClientError(f"cannot ask for the configuration: the daemon of node {pnn} is not ctdbpyd")
    return Settings(pnn, report.source, parse_facts(report.running))


# -- the cluster file --------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ConfigurationFinding(Answer):
    """A problem in the configuration. `level` is `error` (must be fixed) or `warning`.

    Attributes:
        code: What is wrong, as a name that stays the same in later releases (`ctdbctl explain`).
    """

    level: str
    text: str
    code: str = ""


@dataclass(frozen=True, slots=True)
class Checked(Answer):
    """The result of a configuration check. The nodes can use the configuration if there is no `error`."""

    findings: tuple[ConfigurationFinding, ...]


@dataclass(frozen=True, slots=True)
class Restart(Answer):
    """A node that has to be restarted before it uses these settings."""

    node: int
    settings: tuple[str, ...]
    name: str | None = None


@dataclass(frozen=True, slots=True)
class Applied(Answer):
    """The result of applying a cluster file, or of a dry run.

    Attributes:
        changes: A description of each change.
        kept: Nodes that have stored the file.
        new: Nodes that have not joined the cluster yet, and need a copy.
        failed: Error messages, including one for a rollback.
        restart: Settings that take effect only after a restart.
        rolled_back: Why the change was rolled back; empty if it was not.
        warnings: Risks of the change.
    """

    changes: tuple[str, ...]
    kept: tuple[int, ...] = ()
    new: tuple[int, ...] = ()
    failed: tuple[str, ...] = ()
    restart: tuple[Restart, ...] = ()
    rolled_back: str = ""
    warnings: tuple[str, ...] = ()


@command("Configuration", Role.ADMINISTER, read_only=True)
def check(cluster: Cluster, *, text: str = "") -> Checked:
    """Validate a cluster file on all nodes.

    On a node, `ctdbctl config check` also checks that host and the network.

    Args:
        text: The content of the file. If empty, the nodes check their current configuration.
    """
    findings = check_nodes(cluster.connection, Scope.CONFIG_API, text)
    return Checked(tuple(ConfigurationFinding(**each.as_data()) for each in findings))


@command("Configuration", Role.ADMINISTER, secrets=("text",))
def apply(
    cluster: Cluster,
    *,
    text: str,
    dry_run: bool = False,
    skip_unreachable: bool = False,
    rollback_after_s: int | None = None,
) -> Applied:
    """Distribute a cluster file to all nodes, and activate the settings that need no restart.

    If a node finds an error, no node is changed. Settings that name programs to run as root can only be
    changed by `ctdbctl config apply` on a node.

    Args:
        text: The content of cluster.yaml.
        dry_run: Only report what would change.
        skip_unreachable: Skip nodes that cannot be reached.
        rollback_after_s: Roll back unless the cluster serves as before within this time. The default is 30; 0
            disables the rollback.
    """
    plan = make_plan(cluster, text, Path(GIVEN_FILE), skip_unreachable=skip_unreachable)
    changes = tuple(plan.told())
    if dry_run:
        return Applied(changes, warnings=plan.warnings)
    limit_s = ROLLBACK_AFTER_S if rollback_after_s is None else rollback_after_s
    outcome = apply_plan(cluster, plan, lambda pnn, why: [f"node {pnn}: {why}"], rollback_after_s=limit_s)
    if outcome.rolled_back:
        return Applied(changes, failed=outcome.failed, rolled_back=outcome.rolled_back)
    restarts = (Restart(pnn, tuple(names)) for pnn, names in plan.restarts().items())
    return Applied(
        changes,
        plan.reachable,
        plan.fresh,
        outcome.failed,
        tuple(restarts),
        "",
        (*plan.warnings, *outcome.warnings),
    )


# -- tunables -----------------------------------------------------------------------------------------


@command("Configuration", Role.VIEW)
def tunables(cluster: Cluster, *, node: int | None = None) -> TunableList:
    """Show all tunables of a node, and what they mean."""
    connection = cluster.connection
    pnn = resolve_node(connection, node)
    found = []
    for name in _tunable_names(connection, pnn):
        value = connection.try_ask(Control.GET_TUNABLE, name, destnode=pnn)  # ctdbd lacks our own ones.
        if value is not None:
            found.append(_describe_tunable(name, value))
    return TunableList(tuple(found))


@command("Configuration", Role.VIEW)
def get_tunable(cluster: Cluster, *, tunable: str, node: int | None = None) -> Tunable:
    """Show one tunable of a node."""
    pnn = resolve_node(cluster.connection, node)
    name = resolve_tunable(cluster.connection, tunable, pnn)
    return _describe_tunable(name, cluster.connection.ask(Control.GET_TUNABLE, name, destnode=pnn))


def _describe_tunable(name: str, value: int) -> Tunable:
    spec = find_tunable(name)
    if spec is None:
        return Tunable(name, value, None, "", "")
    return Tunable(name, value, spec.default, spec.unit, spec.meaning)


@command("Configuration", Role.ADMINISTER, audit=("tunable/{tunable}", "set"))
def set_tunable(cluster: Cluster, *, tunable: str, value: str, node: int | None = None) -> TunableSet:
    """Set a tunable on a node until its daemon restarts.

    Args:
        value: A number in the tunable's unit, a number with a unit (15s, 5min, 10MB), yes or no.
    """
    connection = cluster.connection
    pnn = resolve_node(connection, node)
    name = resolve_tunable(connection, tunable, pnn)
    unit = unit_of(name)
    try:
        parsed = parse_quantity(value, unit)
    except InvalidValue as error:
        raise InvalidArgument(f"cannot set '{name}' to '{value}': {error}") from None
    if parsed > _TUNABLE_MAX:
        raise InvalidArgument(f"cannot set '{name}' to '{value}': the most is {_TUNABLE_MAX}")
    reply = connection.control(Control.SET_TUNABLE, TunableValue(name, parsed), destnode=pnn)
    if reply.status == _STATUS_OBSOLETE:
        raise InvalidArgument(f"cannot set '{name}': it is obsolete and has no effect")
    if reply.status != 0:
        reason = reply.error or f"status {reply.status}"
        raise InvalidArgument(
            f"cannot set '{name}' to {parsed}: {reason.removeprefix(f'cannot set {name!r}: ')}"
        )
    text = f"{name} is {format_quantity(parsed, unit)} on node {pnn}"
    spec = find_tunable(name)
    if spec is not None and spec.is_idle:
        text += f"; it has {spec.meaning}"
    else:
        text += " until its daemon restarts; to keep it, use 'ctdbctl config set' or ctdb.tunables"
    return TunableSet(text, name, parsed, pnn)


def _tunable_names(connection: Connection, pnn: int) -> list[str]:
    """Adds ctdbpy's own tunables. LIST_TUNABLES leaves them out, so that its reply matches upstream's."""
    listed: VarList = connection.ask(Control.LIST_TUNABLES, destnode=pnn)
    return [*listed.names, *(spec.name for spec in OWN_TUNABLES if not spec.obsolete)]


def unit_of(name: str) -> str:
    """The unit of a tunable."""
    spec = find_tunable(name)
    return spec.unit if spec is not None else ""


def resolve_tunable(connection: Connection, name: str, node: int) -> str:
    """Return the canonical name of a tunable, ignoring case. Raises ClientError."""
    names = _tunable_names(connection, node)
    for each in names:
        if each.lower() == name.lower():
            return each
    similar = [each for each in names if name.lower() in each.lower()]
    hint = f"; there are {', '.join(similar[:5])}" if similar else "; see `ctdbctl tunable list`"
    raise NotFound(f"there is no tunable '{name}'{hint}")


# -- the log ------------------------------------------------------------------------------------------


@command("Configuration", Role.VIEW)
def log_level(cluster: Cluster, *, node: int | None = None) -> LogLevel:
    """Show the log level of a node's daemon."""
    pnn = resolve_node(cluster.connection, node)
    found = cluster.connection.ask(Control.GET_DEBUG, destnode=pnn)
    name = max((each for each in LOG_LEVELS.items() if each[1] <= found), key=lambda each: each[1])[0]
    return LogLevel(pnn, name)


@command("Configuration", Role.ADMINISTER, audit=("log level/{level}", "set"))
def set_log_level(cluster: Cluster, *, level: str, node: int | None = None) -> Done:
    """Set the log level of a node's daemon until it restarts."""
    pnn = resolve_node(cluster.connection, node)
    parsed = parse_log_level(level)
    if parsed is None:
        raise InvalidArgument(f"cannot set log level '{level}': there are {', '.join(LOG_LEVELS)}")
    cluster.connection.ask(Control.SET_DEBUG, parsed, destnode=pnn)
    return Done(f"node {pnn} logs {level.upper()}", pnn)

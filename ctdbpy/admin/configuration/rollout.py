# SPDX-License-Identifier: GPL-3.0-or-later
"""Rolls a cluster file out to every node.

First all nodes check the file, then all store it, then all activate what needs no restart. If the cluster
does not serve afterwards, the change is rolled back.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from ctdbpy.admin.configuration.comparison import ask_nodes, with_name
from ctdbpy.admin.configuration.rollback import CALM_S, ROLLBACK_AFTER_S, ROLLBACK_AFTER_S_MAX, Trial
from ctdbpy.client import addresses
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.quorum import why_not_reload
from ctdbpy.config.facts import (
    ADDRESS,
    FENCE,
    FILES,
    HOME,
    NODE,
    QUORUM,
    SERVICE,
    TUNABLE,
    changes,
    identity_of,
    parse_facts,
)
from ctdbpy.config.parsing.loglevels import LOG_LEVELS
from ctdbpy.config.parsing.quantities import spoken
from ctdbpy.config.schema.cluster_file import ClusterFile
from ctdbpy.config.schema.table import SETTINGS
from ctdbpy.config.validation.plausibility import file_mistakes
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.core.quorum import Quorum, Rule
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import NEEDS_ADMINISTRATOR
from ctdbpy.wire.srvids import SRVID_DISABLE_RECOVERIES
from ctdbpy.wire.structures import ConfigurationAction, ConfigurationRequest, NodeEntry, TunableValue
from ctdbpy.wire.tunables import OWN_TUNABLES, TUNABLES

_LOG_LEVEL: Final = "[logging] log level"
_LINK_SECURITY: Final = "[cluster] link security"
#: Tunables that are only read when a database is opened.
_AT_START: Final = frozenset({f"{TUNABLE}DatabaseHashSize", f"{TUNABLE}DatabaseMaxDead"})
#: Nodes with different values of these cannot form one cluster, or form two.
TOGETHER: Final = frozenset({"[cluster] cluster lock", "[cluster] port", "[cluster] transport"})
_UNITS: Final = {
    **{f"[{row.section}] {row.option}": row.unit for row in SETTINGS},
    **{f"{TUNABLE}{spec.name}": spec.unit for spec in (*TUNABLES, *OWN_TUNABLES) if spec.unit != "algorithm"},
}
#: By node: (name, before, after) of every fact that changes.
_Changes = Mapping[int, list[tuple[str, str | None, str | None]]]

#: Stores the file on a node that accepts it from its own administrator only: (node, its objection) ->
#: failures.
KeepThere = Callable[[int, str], list[str]]
#: Timeout for that function.
KEEP_THERE_S: Final = 60


@dataclass(frozen=True, slots=True)
class Plan:
    """A cluster file that all reachable nodes have accepted, and what it would change.

    absent: Nodes of the file and the cluster that cannot be asked. fresh: Nodes that are not in the cluster
    yet. replaces: The only file that it may replace, as in the fact FILES; "" for any. warnings: Dangers
    of the change.
    """

    text: str
    source: Path
    wanted: ClusterFile
    reachable: tuple[int, ...]
    absent: tuple[int, ...]
    fresh: tuple[int, ...]
    changes: _Changes
    replaces: str = ""
    warnings: tuple[str, ...] = ()

    def told(self) -> list[str]:
        """The changes as lines of text."""
        return list(_told(self.changes))

    def restarts(self) -> dict[int, list[str]]:
        """By node, the settings that it uses only after a restart."""
        return {pnn: names for pnn, changed in self.changes.items() if (names := _need_restart(changed))}


@dataclass(frozen=True, slots=True)
class Outcome:
    """rolled_back: The reason for a rollback, "" if the change stays. failures: Other errors."""

    failures: list[str]
    warnings: list[str]
    rolled_back: str = ""

    @property
    def failed(self) -> tuple[str, ...]:
        """Everything that went wrong, the rollback first."""
        text = f"the change was rolled back, because the cluster did not serve after it: {self.rolled_back}"
        return (text, *self.failures) if self.rolled_back else tuple(self.failures)


def make_plan(
    cluster: Cluster, text: str, source: Path, *, skip_unreachable: bool, made_from: str | None = None
) -> Plan:
    """Have all nodes check a cluster file. Raises ClientError and ConfigError; nothing is changed.

    made_from: The text of which `text` is an edit. All nodes must have it, or the edit would undo others.
    """
    wanted = read_cluster(text, str(source))
    # Nodes check this, too, but not those of earlier releases.
    if mistakes := file_mistakes(wanted):
        raise ClientError("cannot apply it, nothing was changed: " + "\n".join(mistakes))
    nodes = cluster.nodes()
    reachable = connected(nodes)
    absent = _absent(wanted, nodes, reachable)
    if absent and not skip_unreachable:
        raise ClientError(
            f"cannot apply '{source}': no daemon answers on node {_numbers(absent)}; start it, "
            "reach the host with --via, or leave it out with --skip-unreachable and apply again later"
        )
    _check_deleted(wanted, nodes, reachable, source)
    members = [node.number for node in wanted.nodes if not node.deleted]
    if problem := why_not_reload(cluster.connection, nodes, members):
        raise ClientError(f"cannot apply '{source}', nothing was changed: {problem}")
    replaces = "" if made_from is None else identity_of(read_cluster(made_from, str(source)))
    if replaces:
        _kept(cluster, reachable, replaces)
    changed, quorum = _look(cluster, text, source, reachable)
    fresh = _fresh(wanted, nodes)
    warnings = tuple(_no_spare_node(wanted, quorum, reachable, fresh))
    return Plan(
        text, source, wanted, tuple(reachable), tuple(absent), tuple(fresh), changed, replaces, warnings
    )


def carry_out(
    cluster: Cluster, plan: Plan, keep_there: KeepThere, *, rollback_after_s: int = ROLLBACK_AFTER_S
) -> Outcome:
    """Have all nodes store the file and use it. Roll back if the cluster does not serve as before.

    rollback_after_s: How long the cluster has for that; with 0 the change stays in any case.

    Raises ClientError if a node does not store it. The text says whether others have done so.
    """
    if not 0 <= rollback_after_s <= ROLLBACK_AFTER_S_MAX:
        raise ClientError(
            f"cannot wait {rollback_after_s} s for a rollback: the most is {ROLLBACK_AFTER_S_MAX} s"
        )
    kept = _kept(cluster, plan.reachable, plan.replaces)
    trial = Trial(cluster, plan.reachable, ROLLBACK_AFTER_S)

    def keep_in_time(pnn: int, why: str) -> list[str]:
        trial.extend(KEEP_THERE_S + ROLLBACK_AFTER_S)
        return keep_there(pnn, why)

    first, *others = sorted(plan.reachable)
    # Always begin with the same node. If two administrators apply files at the same time, that node refuses
    # the second one before anything is changed.
    failures = _store(cluster, plan.text, [first], kept, keep_in_time)
    if failures:
        trial.confirm()
        raise ClientError(f"cannot apply it, nothing was changed: {'; '.join(failures)}")
    try:
        unstored = _store(cluster, plan.text, others, kept, keep_in_time)
        outcome = _try(cluster, plan, trial, rollback_after_s, is_stored=not unstored)
    except ClientError as wrong:
        raise ClientError(f"{wrong}; the change is not confirmed, so the nodes roll it back") from wrong
    if unstored and not outcome.rolled_back:
        raise ClientError(
            f"cannot store '{plan.source}' on every node: {'; '.join(unstored)}; the other nodes have stored "
            "it, but use only its script options yet: correct that, and apply the file again"
        )
    return replace(outcome, failures=[*unstored, *outcome.failures])


def _try(cluster: Cluster, plan: Plan, trial: Trial, limit_s: int, *, is_stored: bool) -> Outcome:
    """Activate the file if all nodes have stored it, then confirm the change or roll it back."""
    changed = plan.changes if is_stored else {}
    names = {name for each in plan.changes.values() for name, _before, _after in each}
    is_wanted = limit_s > 0 and not all(map(_needs_restart, names - {FILES, _LOG_LEVEL}))
    if not (is_wanted and trial.was_serving):
        failures = trial.confirm()
        warnings = ["the cluster did not serve before, so the change stays in any case"] if is_wanted else []
        return Outcome([*failures, *_use(cluster, changed)], warnings)
    failures = trial.extend(limit_s + CALM_S)
    hurried = Cluster(cluster.connection, limit_s=min(cluster.limit_s, limit_s), progress=cluster.progress)
    # A value that arrived after a node's rollback would stay there.
    failures += _use(hurried, changed, lambda: trial.left_s > 0)
    harm = trial.watch()
    if not harm:
        return Outcome([*failures, *trial.confirm()], [])
    failures = []
    for pnn in trial.unguarded:
        failures += _use_numbers(cluster, pnn, [(name, new, old) for name, old, new in changed.get(pnn, ())])
        failures.append(
            f"node {pnn} cannot roll back by itself, and has the new file; apply the previous one"
        )
    return Outcome([*failures, *trial.roll_back()], [], harm)


# -- before anything is changed -------------------------------------------------------------------


def _absent(wanted: ClusterFile, nodes: Collection[NodeEntry], reachable: Collection[int]) -> list[int]:
    """Nodes of both the file and the cluster that cannot be asked. New nodes need not run yet."""
    known = {node.pnn for node in nodes if not node.flags & NodeFlag.DELETED}
    live = {node.number for node in wanted.nodes if not node.deleted}
    return sorted((known & live) - set(reachable))


def _fresh(wanted: ClusterFile, nodes: Collection[NodeEntry]) -> list[int]:
    """Nodes of the file that are not in the cluster yet."""
    known = {node.pnn for node in nodes if not node.flags & NodeFlag.DELETED}
    return [node.number for node in wanted.nodes if not node.deleted and node.number not in known]


def _no_spare_node(
    wanted: ClusterFile, quorum: Quorum, running: Collection[int], fresh: Collection[int]
) -> Iterator[str]:
    """Warn if new nodes raise the majority so far that it needs every node that runs."""
    rule = Rule(quorum, tuple(sorted(wanted.at_site(wanted.home_site))))
    voters, missing = rule.voters.intersection(running), rule.voters.intersection(fresh)
    if missing and len(voters) == rule.votes:
        yield (
            f"from now on nodes need {rule}: until node {_numbers(missing)} runs, the cluster stops if any "
            f"of node {_numbers(voters)} fails; start the new node right after this"
        )


def _look(cluster: Cluster, text: str, source: Path, nodes: Collection[int]) -> tuple[_Changes, Quorum]:
    """What the file would change on each node, and its quorum. Raises ClientError with their problems."""
    request = ConfigurationRequest(ConfigurationAction.CHECK, text)
    reports, findings = ask_nodes(cluster.connection, request, nodes)
    problems = [each.text for each in findings]
    for pnn, report in reports.items():
        problems += [f"node {pnn}: {with_name(line, source)}" for line in report.problems.splitlines()]
    if problems:
        raise ClientError("cannot apply it, nothing was changed: " + "\n".join(problems))
    found = {pnn: parse_facts(report.found) for pnn, report in reports.items()}
    changed = {pnn: list(changes(parse_facts(report.running), found[pnn])) for pnn, report in reports.items()}
    return changed, Quorum(found[cluster.connection.pnn][QUORUM])


def _check_deleted(
    wanted: ClusterFile, nodes: Collection[NodeEntry], reachable: Collection[int], source: Path
) -> None:
    """Raise ClientError if the file deletes a node that still runs.

    Such a node would continue as if it were in the cluster.
    """
    after = {node.pnn: node for node in wanted.node_addresses()}
    for node in nodes:
        new = after.get(node.pnn)
        if new is not None and new.deleted and node.pnn in reachable:
            raise ClientError(
                f"cannot apply it, nothing was changed: {source}:{new.line or 1}: node {node.pnn} is deleted "
                "there and still connected; shut its daemon down first"
            )


def _told(plan: _Changes) -> Iterator[str]:
    """The plan as lines of text. Nodes with the same change share a line."""
    by_change: dict[tuple[str, str | None, str | None], list[int]] = {}
    for pnn, changed in plan.items():
        for each in changed:
            by_change.setdefault(each, []).append(pnn)
    for (name, before, after), pnns in by_change.items():
        where = "every node" if len(pnns) == len(plan) else f"node {_numbers(pnns)}"
        way = "at once"
        if _needs_restart(name):
            way = "after a restart of all nodes together" if name in TOGETHER else "after a restart"
        yield f"{where}: {name}: {_with_unit(name, before)} -> {_with_unit(name, after)} ({way})"


def _with_unit(name: str, value: str | None) -> str:
    if value and value.isdecimal() and _UNITS.get(name):
        return spoken(int(value), _UNITS[name])
    return value or "none"


# -- the changes ------------------------------------------------------------------------------------


def _kept(cluster: Cluster, nodes: Collection[int], expected: str) -> dict[int, str]:
    """The value of the fact FILES on each node: it identifies the file that the node has stored now.

    Raises ClientError if a node has another one than `expected`, unless that is "".
    """
    reports, _findings = ask_nodes(cluster.connection, ConfigurationRequest(ConfigurationAction.READ), nodes)
    kept = {pnn: parse_facts(report.found).get(FILES, "") for pnn, report in reports.items()}
    if expected and (others := [pnn for pnn in nodes if kept.get(pnn) != expected]):
        raise ClientError(
            f"cannot apply it, nothing was changed: the configuration on node {_numbers(others)} is another "
            "one, or has an error; see 'ctdbctl config check', and run 'ctdbctl config apply' with the "
            "right file"
        )
    return kept


def _store(
    cluster: Cluster, text: str, nodes: Collection[int], kept: Mapping[int, str], keep_there: KeepThere
) -> list[str]:
    """Have nodes store the file in place of their present one. Returns the errors."""
    failures: list[str] = []
    by_file: dict[str, list[int]] = {}
    for pnn in nodes:
        by_file.setdefault(kept.get(pnn, ""), []).append(pnn)
    for replaces, pnns in by_file.items():
        request = ConfigurationRequest(ConfigurationAction.STORE, text, replaces)
        reports, findings = ask_nodes(cluster.connection, request, pnns)
        failures += [each.text for each in findings]
        for pnn, report in reports.items():
            if report.problems.startswith(NEEDS_ADMINISTRATOR):
                failures += keep_there(pnn, report.problems.strip())
            else:
                failures += [f"node {pnn}: {line}" for line in report.problems.splitlines()]
    return failures


def _use(cluster: Cluster, plan: _Changes, is_in_time: Callable[[], bool] = lambda: True) -> list[str]:
    """Activate the changes that need no restart, until the deadline. Returns the errors."""
    failures: list[str] = []
    for pnn, changed in plan.items():
        failures += _use_numbers(cluster, pnn, changed, is_in_time)
    if not is_in_time():
        return failures
    if any(
        name.startswith((NODE, FENCE)) or name == QUORUM
        for changed in plan.values()
        for name, _b, _a in changed
    ):
        failures += _reload_nodes(cluster, plan)
    moved = [
        pnn for pnn, changed in plan.items() if any(each[0].startswith((ADDRESS, HOME)) for each in changed)
    ]
    if moved:
        try:
            addresses.reload(cluster, moved)
        except ClientError as wrong:
            failures.append(str(wrong))
    return failures


def _use_numbers(
    cluster: Cluster,
    pnn: int,
    changed: list[tuple[str, str | None, str | None]],
    is_in_time: Callable[[], bool] = lambda: True,
) -> list[str]:
    failures = []
    # Raise values before others are lowered: a node refuses tunables that are too low together.
    for name, _before, after in sorted(changed, key=lambda each: _is_lowered(*each)):
        try:
            if is_in_time():
                _use_number(cluster, pnn, name, after)
        except ClientError as wrong:
            failures.append(f"node {pnn}: {wrong}")
    return failures


def _is_lowered(name: str, before: str | None, after: str | None) -> bool:
    return name.startswith(TUNABLE) and int(after or 0) < int(before or 0)


def _use_number(cluster: Cluster, pnn: int, name: str, after: str | None) -> None:
    if name.startswith(TUNABLE) and after is not None:
        value = TunableValue(name.removeprefix(TUNABLE), int(after))
        cluster.connection.ask(Control.SET_TUNABLE, value, destnode=pnn)
    elif name == _LOG_LEVEL and after is not None:
        level = LOG_LEVELS.get(after)
        cluster.connection.ask(Control.SET_DEBUG, int(after) if level is None else level, destnode=pnn)


def _reload_nodes(cluster: Cluster, plan: _Changes) -> list[str]:
    """Have nodes read their list of nodes again. Returns the errors.

    Recoveries are disabled meanwhile, as `ctdb reloadnodes` does it. Otherwise a recovery could run while
    some nodes have the old list and some the new one.
    """
    seconds = 2 * int(cluster.connection.timeout_s) + 1
    try:
        cluster.hold_up(SRVID_DISABLE_RECOVERIES, plan, seconds)
    except ClientError as wrong:
        return [f"the nodes were not reloaded: {wrong}"]
    failures = []
    try:
        replies = cluster.connection.controls(Control.RELOAD_NODES_FILE, nodes=plan)
        for pnn in plan:
            if pnn not in replies:
                failures.append(f"node {pnn}: cannot reload the nodes: no answer in time")
            elif replies[pnn].status != 0:
                failures.append(f"node {pnn}: {replies[pnn].error or 'cannot reload the nodes'}")
    finally:
        try:
            cluster.hold_up(SRVID_DISABLE_RECOVERIES, plan, 0)
        except ClientError as wrong:
            failures.append(f"recoveries stay disabled for up to {seconds} s: {wrong}")
    return failures


# -- facts --------------------------------------------------------------------------------------------


def _needs_restart(name: str) -> bool:
    if name in _AT_START:
        return True
    return name not in (_LOG_LEVEL, _LINK_SECURITY, FILES, QUORUM) and not name.startswith(
        (NODE, ADDRESS, HOME, TUNABLE, SERVICE, FENCE)
    )


def _need_restart(changed: list[tuple[str, str | None, str | None]]) -> list[str]:
    return [name for name, _before, _after in changed if _needs_restart(name)]


def _numbers(pnns: Collection[int]) -> str:
    return ", ".join(map(str, sorted(pnns)))

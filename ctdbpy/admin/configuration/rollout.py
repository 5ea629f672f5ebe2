# SPDX-License-Identifier: GPL-3.0-or-later
"""Rolls a cluster file out to every node.

First all nodes check the file, then all store it, then all activate what needs no restart. If the cluster
does not serve afterwards, the change is rolled back.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from ipaddress import ip_address, ip_interface
from itertools import product
from pathlib import Path
from typing import Final

from ctdbpy.admin.configuration import audit
from ctdbpy.admin.configuration.rollback import (
    ROLLBACK_AFTER_S,
    ROLLBACK_AFTER_S_MAX,
    STABLE_S,
    UnconfirmedChange,
)
from ctdbpy.client import addresses
from ctdbpy.client.connection import Connection
from ctdbpy.client.names import format_pnns
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.quorum import why_no_quorum, why_not_reload
from ctdbpy.config import facts
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.parsing.loglevels import LOG_LEVELS
from ctdbpy.config.parsing.quantities import format_quantity
from ctdbpy.config.parsing.values import QuorumSetting
from ctdbpy.config.schema.cluster_file import ClusterFile
from ctdbpy.config.schema.settings import load_ctdb_conf
from ctdbpy.config.schema.table import SETTINGS
from ctdbpy.config.validation.plausibility import file_errors
from ctdbpy.config.validation.secrets import has_secrets
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.core.quorum import Quorum, QuorumRule
from ctdbpy.diagnosis.configuration.comparison import request_reports, with_file_name
from ctdbpy.errors import ClientError
from ctdbpy.nas.audit.model import ROLLED_BACK, Change
from ctdbpy.nas.audit.submission import submit
from ctdbpy.runtime.node_actions import run_on_nodes
from ctdbpy.system.ssh import Host
from ctdbpy.system.subject import LIST_INTERFACES
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import NEEDS_ADMINISTRATOR, ConfigurationOperation, ConfigurationRequest
from ctdbpy.wire.misc import TunableValue
from ctdbpy.wire.nodes import NodeEntry
from ctdbpy.wire.srvids import SRVID_DISABLE_RECOVERIES
from ctdbpy.wire.tunables import OWN_TUNABLES, TUNABLES

#: The command with which a node's administrator stores the file there. The file is its standard input.
_STORE_COMMAND: Final = "ctdbctl config apply --this-node --yes -"
_FILE: Final = "cluster.yaml"
_VIA: Final = ", or reach the host with --via"
SKIP_UNREACHABLE: Final = ", or leave it out with --skip-unreachable and run 'ctdbctl config apply' later"
_LOCK: Final = "[cluster] cluster lock"
_SPLIT_BRAIN: Final = (
    "two nodes without a cluster lock cannot prevent a split brain; set 'cluster lock' first, add an arbiter "
    "('node add' has --arbiter), or accept that with 'quorum: none'"
)
_QUORUM_FACTS: Final = (facts.QUORUM, facts.ARBITER)
#: Nodes with different values of these cannot form one cluster, or form two.
NEED_FULL_RESTART: Final = frozenset({_LOCK, "[cluster] port", "[cluster] transport"})
_UNITS: Final = {
    **{f"[{row.section}] {row.option}": row.unit for row in SETTINGS},
    **{
        f"{facts.TUNABLE}{spec.name}": spec.unit
        for spec in (*TUNABLES, *OWN_TUNABLES)
        if spec.unit != "algorithm"
    },
}
#: By node: (name, before, after) of every fact that changes.
_Changes = Mapping[int, list[tuple[str, str | None, str | None]]]

#: Stores the file on a node that accepts it from its own administrator only: (node, its objection) ->
#: failures.
StoreOnHost = Callable[[int, str], list[str]]
#: Timeout for that function.
STORE_ON_HOST_TIMEOUT_S: Final = 60


@dataclass(frozen=True, slots=True)
class RolloutPlan:
    """A cluster file that all reachable nodes have accepted, and what it would change.

    absent: Nodes of the file and the cluster that cannot be asked. fresh: Nodes that are not in the cluster
    yet. replaces: The only file that it may replace, as in the fact FILES; "" for any. warnings: Dangers
    of the change. found: By node, its facts with this file.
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
    found: Mapping[int, facts.Facts] = field(default_factory=dict)

    def told(self) -> list[str]:
        """The changes as lines of text."""
        return list(format_changes(self.changes, facts.needs_restart))

    def restarts(self) -> dict[int, list[str]]:
        """By node, the settings that it uses only after a restart."""
        return {
            pnn: names for pnn, changed in self.changes.items() if (names := _names_needing_restart(changed))
        }


@dataclass(frozen=True, slots=True)
class RolloutResult:
    """rolled_back: The reason for a rollback, "" if the change stays. failures: Other errors.

    copied: Nodes without a daemon whose file was replaced.
    """

    failures: list[str]
    warnings: list[str]
    rolled_back: str = ""
    copied: tuple[int, ...] = ()

    @property
    def failed(self) -> tuple[str, ...]:
        """Everything that went wrong, the rollback first."""
        text = f"the change was rolled back, because the cluster did not serve after it: {self.rolled_back}"
        return (text, *self.failures) if self.rolled_back else tuple(self.failures)


def make_plan(
    cluster: Cluster,
    text: str,
    source: Path,
    *,
    skip_unreachable: bool,
    made_from: str | None = None,
    leaving: Collection[int] = (),
    other_ways: str = _VIA + SKIP_UNREACHABLE,
) -> RolloutPlan:
    """Have all nodes check a cluster file. Raises ClientError and ConfigError; nothing is changed.

    made_from: The text of which `text` is an edit. All nodes must have it, or the edit would undo others.
    leaving: Nodes that are off when the plan is applied: the file deletes them, or the caller replaces them.
    other_ways: What the caller's options can do about a node that is off, for the refusal.
    """
    new_file = read_cluster(text, str(source))
    # Nodes check this, too, but not those of earlier releases.
    if errors := file_errors(new_file):
        raise ClientError("cannot apply it, nothing was changed: " + "\n".join(errors))
    nodes = cluster.nodes()
    if problem := why_no_quorum(cluster.connection, nodes):
        raise ClientError(f"cannot apply '{source}', nothing was changed: {problem}")
    reachable = [pnn for pnn in connected(nodes) if pnn not in leaving]
    known = {node.pnn for node in nodes if not node.flags & NodeFlag.DELETED}
    members = [node.number for node in new_file.nodes if not node.deleted]
    # New nodes need not run yet.
    unreachable = tuple(sorted(known.intersection(members) - {*reachable, *leaving}))
    if unreachable and not skip_unreachable:
        # Without the option, the removals of two absent nodes would each advise the other.
        option = " --skip-unreachable" if len(known.difference(connected(nodes))) > 1 else ""
        raise ClientError(
            f"cannot apply '{source}': no daemon answers on node {format_pnns(unreachable)}; start it"
            f"{other_ways}; if it is gone for good, run 'ctdbctl node remove {unreachable[0]}{option}'"
        )
    _check_deleted(new_file, nodes, reachable, source)
    if problem := why_not_reload(cluster.connection, nodes, members):
        raise ClientError(f"cannot apply '{source}', nothing was changed: {problem}")
    replaces = "" if made_from is None else facts.file_identity(read_cluster(made_from, str(source)))
    if replaces:
        _stored_facts(cluster.connection, reachable, replaces)
    cluster.progress(f"{len(reachable)} nodes have checked the new configuration")
    changed, found = _dry_run(cluster, text, source, reachable)
    quorum = Quorum(found[cluster.connection.pnn][facts.QUORUM])
    if quorum is Quorum.NONE and len(members) > 1:
        _check_split_brain(new_file, changed, source, was_alone=len(known) == 1)
    new_nodes = tuple(pnn for pnn in members if pnn not in known)
    warnings = (
        *_quorum_warnings(new_file, quorum, reachable, new_nodes),
        *_network_warnings(cluster, new_file, changed),
    )
    return RolloutPlan(
        text, source, new_file, tuple(reachable), unreachable, new_nodes, changed, replaces, warnings, found
    )


def apply_plan(
    cluster: Cluster, plan: RolloutPlan, keep_there: StoreOnHost, *, rollback_after_s: int = ROLLBACK_AFTER_S
) -> RolloutResult:
    """Have all nodes store the file and use it. Roll back if the cluster does not serve as before.

    rollback_after_s: How long the cluster has for that; with 0 the change stays in any case.

    Raises ClientError if a node does not store it. The text says whether others have done so.
    """
    if not 0 <= rollback_after_s <= ROLLBACK_AFTER_S_MAX:
        raise ClientError(
            f"cannot wait {rollback_after_s} s for a rollback: the most is {ROLLBACK_AFTER_S_MAX} s"
        )
    before = _stored_facts(cluster.connection, plan.reachable, plan.replaces)
    stored_ids = {pnn: each.get(facts.FILES, "") for pnn, each in before.items()}
    change = UnconfirmedChange(cluster, plan.reachable, ROLLBACK_AFTER_S)

    def extend_and_store(pnn: int, why: str) -> list[str]:
        change.extend(STORE_ON_HOST_TIMEOUT_S + ROLLBACK_AFTER_S)
        return keep_there(pnn, why)

    cluster.progress(f"{len(plan.reachable)} nodes have stored the new configuration")
    first, *others = sorted(plan.reachable)
    # Always begin with the same node. If two administrators apply files at the same time, that node refuses
    # the second one before anything is changed.
    failures = _store(cluster, plan.text, [first], stored_ids, extend_and_store)
    if failures:
        change.confirm()
        raise ClientError(f"cannot apply it, nothing was changed: {'; '.join(failures)}")
    try:
        store_failures = _store(cluster, plan.text, others, stored_ids, extend_and_store)
        outcome = _activate_and_confirm(cluster, plan, change, rollback_after_s, is_stored=not store_failures)
    except ClientError as error:
        raise ClientError(f"{error}; the change is not confirmed, so the nodes roll it back") from error
    _audit(cluster.connection, audit.describe(_FILE, before, plan.found), outcome.rolled_back, store_failures)
    if store_failures and not outcome.rolled_back:
        raise ClientError(
            f"cannot store '{plan.source}' on every node: {'; '.join(store_failures)}; the other nodes have "
            "stored it, but use only its script options yet: correct that, and apply the file again"
        )
    return replace(outcome, failures=[*store_failures, *outcome.failures])


def apply_with_ssh(
    cluster: Cluster, plan: RolloutPlan, path: Path, via: str | None, rollback_after_s: int
) -> RolloutResult:
    """Like `apply_plan`, but log in on nodes that accept the file only from their own administrator.

    via: A command to use instead of ssh. With it, the file is also written to `path` where no daemon runs.
    """

    def store(pnn: int, reason: str) -> list[str]:
        address = next(node.address.host for node in cluster.nodes() if node.pnn == pnn)
        try:
            Host.at(address, via=via, name=pnn).run(_STORE_COMMAND, plan.text.encode())
        except ClientError as error:
            return [f"node {pnn}: {reason}; cannot store the file there: {error}"]
        return []

    result = apply_plan(cluster, plan, store, rollback_after_s=rollback_after_s)
    mode = 0o640 if has_secrets(plan.wanted) else 0o644
    for pnn in () if via is None or result.rolled_back else (*plan.absent, *plan.fresh):
        node = plan.wanted.node(pnn)
        assert node is not None, "only nodes of the file are absent"
        try:
            Host.at(node.address, via=via, name=node.name or pnn).put(path, plan.text.encode(), mode)
        except ClientError as error:
            result.failures.append(f"node {pnn}: cannot copy the file there with '{via}': {error}")
        else:
            result = replace(result, copied=(*result.copied, pnn))
    return result


def store_locally(connection: Connection, text: str, source: Path) -> None:
    """Have this node alone store the file, even if it names programs that run as root. Raises ClientError."""
    before = _stored_facts(connection, [connection.pnn])
    request = ConfigurationRequest(ConfigurationOperation.STORE, text)
    reports, findings = request_reports(connection, request, [connection.pnn])
    problems = [each.text for each in findings]
    for report in reports.values():
        problems += [with_file_name(line, source) for line in report.problems.splitlines()]
    if problems:
        raise ClientError("cannot apply it, nothing was changed: " + "\n".join(problems))
    changes = audit.describe(_FILE, before, _stored_facts(connection, [connection.pnn]))
    submit(connection, [replace(each, reason=f"only on node {connection.pnn}") for each in changes])


def _audit(connection: Connection, changes: list[Change], rolled_back: str, failures: list[str]) -> None:
    """Add a rollout to the audit trail. Its reasons may quote the file, so the trail gets none of them."""
    if failures:
        changes = [replace(each, reason="some nodes have not stored it") for each in changes]
    if rolled_back:
        reason = "the cluster did not serve after the change"
        changes += [Change(each.key, ROLLED_BACK, reason=reason) for each in changes]
    submit(connection, changes)


def _activate_and_confirm(
    cluster: Cluster, plan: RolloutPlan, change: UnconfirmedChange, timeout_s: int, *, is_stored: bool
) -> RolloutResult:
    """Activate the file if all nodes have stored it, then confirm the change or roll it back."""
    changed = plan.changes if is_stored else {}
    names = {name for each in plan.changes.values() for name, _before, _after in each}
    needs_confirmation = timeout_s > 0 and not all(
        map(facts.needs_restart, names - {facts.FILES, facts.LOG_LEVEL})
    )
    if not (needs_confirmation and change.was_serving):
        failures = change.confirm()
        warnings = (
            ["the cluster did not serve before, so the change stays in any case"]
            if needs_confirmation
            else []
        )
        return RolloutResult([*failures, *_activate(cluster, changed)], warnings)
    failures = change.extend(timeout_s + STABLE_S)
    with_timeout = Cluster(
        cluster.connection, limit_s=min(cluster.limit_s, timeout_s), progress=cluster.progress
    )
    # A value that arrived after a node's rollback would stay there.
    failures += _activate(with_timeout, changed, lambda: change.left_s > 0)
    regression = change.watch()
    if not regression:
        return RolloutResult([*failures, *change.confirm()], [])
    failures = []
    for pnn in change.unguarded:
        failures += set_values(cluster, pnn, [(name, new, old) for name, old, new in changed.get(pnn, ())])
        failures.append(
            f"node {pnn} cannot roll back by itself, and has the new file; apply the previous one"
        )
    return RolloutResult([*failures, *change.roll_back()], [], regression)


# -- before anything is changed -------------------------------------------------------------------


def _quorum_warnings(
    new_file: ClusterFile, quorum: Quorum, running: Collection[int], new_nodes: Collection[int]
) -> Iterator[str]:
    """Warn if new nodes raise the majority so far that it needs every node that runs."""
    rule = QuorumRule(quorum, tuple(sorted(new_file.at_site(new_file.effective_main_site))))
    voters, missing = rule.voters.intersection(running), rule.voters.intersection(new_nodes)
    if missing and len(voters) == rule.votes_needed:
        yield (
            f"from now on nodes need {rule}: until node {format_pnns(missing)} runs, the cluster stops if "
            f"any of node {format_pnns(voters)} fails; start the new node right after this"
        )


def _network_warnings(cluster: Cluster, new_file: ClusterFile, changed: _Changes) -> Iterator[str]:
    """Warn of a new address whose interface has addresses, but none in its network."""
    names = {name for each in changed.values() for name, _before, after in each if after}
    if not (added := [each for each in new_file.addresses if facts.ADDRESS + each.address in names]):
        return
    found, _errors = run_on_nodes(cluster.connection, changed, LIST_INTERFACES)
    for address in added:
        ip = ip_address(address.address)
        for pnn, name in product(filter(address.is_for, found), address.interfaces):
            cidrs = (ip_interface(each) for each in found[pnn].get(name, ()))
            networks = sorted(
                {
                    each.network
                    for each in cidrs
                    if each.version == ip.version and not (each.is_link_local or each.is_loopback)
                },
                key=str,
            )
            if networks and not any(ip in each for each in networks):
                known = ", ".join(map(str, networks))
                yield f"{ip} is in no network of {name} on node {pnn}, which has {known}"
                break


def _check_split_brain(new_file: ClusterFile, changed: _Changes, source: Path, *, was_alone: bool) -> None:
    """Raise ClientError if adding or deleting a node would make a split brain possible."""
    is_new = any(name == facts.QUORUM for each in changed.values() for name, _before, _after in each)
    if (is_new or was_alone) and not _chooses_no_quorum(new_file):
        raise ClientError(f"cannot apply '{source}', nothing was changed: {_SPLIT_BRAIN}")


def check_reload_to_two_nodes(connection: Connection, *, was_alone: bool) -> None:
    """The same check for stored files that list two nodes. Raises ClientError, ConfigError."""
    reports, _findings = request_reports(
        connection, ConfigurationRequest(ConfigurationOperation.READ), [connection.pnn]
    )
    if (report := reports.get(connection.pnn)) is None:
        return  # ctdbd has no quorum to lose.
    running, found = facts.parse_facts(report.running), facts.parse_facts(report.found)
    # A lock that is only in the files protects nothing before a restart.
    if running[_LOCK] != "none" or found.get(facts.QUORUM) == Quorum.MAJORITY.value:
        return
    if running[facts.QUORUM] == Quorum.NONE.value and not was_alone:
        return
    if (source := Path(report.source)).is_dir():
        is_chosen = load_ctdb_conf(source / "ctdb.conf")[0].quorum is QuorumSetting.NONE
    else:
        is_chosen = _chooses_no_quorum(read_cluster(read_text(source) or "", report.source))
    if not is_chosen:
        raise ClientError(f"cannot reload the nodes, nothing was changed: {_SPLIT_BRAIN}")


def _chooses_no_quorum(file: ClusterFile) -> bool:
    return any(each.option == "quorum" and each.text.lower() == "none" for each in file.settings)


def _dry_run(
    cluster: Cluster, text: str, source: Path, nodes: Collection[int]
) -> tuple[_Changes, dict[int, dict[str, str]]]:
    """What the file would change on each node, and the facts with it. Raises ClientError with problems."""
    request = ConfigurationRequest(ConfigurationOperation.CHECK, text)
    reports, findings = request_reports(cluster.connection, request, nodes)
    problems = [each.text for each in findings]
    for pnn, report in reports.items():
        problems += [f"node {pnn}: {with_file_name(line, source)}" for line in report.problems.splitlines()]
    if problems:
        raise ClientError("cannot apply it, nothing was changed: " + "\n".join(problems))
    found = {pnn: facts.parse_facts(report.found) for pnn, report in reports.items()}
    changed = {
        pnn: list(facts.changes(facts.parse_facts(report.running), found[pnn]))
        for pnn, report in reports.items()
    }
    return changed, found


def _check_deleted(
    new_file: ClusterFile, nodes: Collection[NodeEntry], reachable: Collection[int], source: Path
) -> None:
    """Raise ClientError if the file deletes a node that still runs.

    Such a node would continue as if it were in the cluster.
    """
    after = {node.pnn: node for node in new_file.node_addresses()}
    for node in nodes:
        new = after.get(node.pnn)
        if new is not None and new.deleted and node.pnn in reachable:
            raise ClientError(
                f"cannot apply it, nothing was changed: {source}:{new.line or 1}: node {node.pnn} is deleted "
                "there and still connected; shut its daemon down first"
            )


def format_changes(plan: _Changes, needs_restart: Callable[[str], bool]) -> Iterator[str]:
    """The plan as lines of text. Nodes with the same change share a line."""
    by_change: dict[tuple[str, str | None, str | None], list[int]] = {}
    for pnn, changed in plan.items():
        for each in changed:
            by_change.setdefault(each, []).append(pnn)
    for (name, before, after), pnns in by_change.items():
        where = "every node" if len(pnns) == len(plan) else f"node {format_pnns(pnns)}"
        when = "at once"
        if needs_restart(name):
            when = "after a restart of all nodes together" if name in NEED_FULL_RESTART else "after a restart"
        yield f"{where}: {name}: {_with_unit(name, before)} -> {_with_unit(name, after)} ({when})"


def _with_unit(name: str, value: str | None) -> str:
    if value and value.isdecimal() and _UNITS.get(name):
        return format_quantity(int(value), _UNITS[name])
    return value or "none"


# -- the changes ------------------------------------------------------------------------------------


def _stored_facts(
    connection: Connection, nodes: Collection[int], expected: str = ""
) -> dict[int, dict[str, str]]:
    """By node, the facts of the file that it has stored now. The fact FILES identifies that file.

    Raises ClientError if a node has another one than `expected`, unless that is "".
    """
    reports, _findings = request_reports(connection, ConfigurationRequest(ConfigurationOperation.READ), nodes)
    stored = {pnn: facts.parse_facts(report.found) for pnn, report in reports.items()}
    if expected and (others := [pnn for pnn in nodes if stored.get(pnn, {}).get(facts.FILES) != expected]):
        raise ClientError(
            f"cannot apply it, nothing was changed: the configuration on node {format_pnns(others)} is "
            "another one, or has an error; see 'ctdbctl config check', and run 'ctdbctl config apply' with "
            "the right file"
        )
    return stored


def _store(
    cluster: Cluster,
    text: str,
    nodes: Collection[int],
    stored_ids: Mapping[int, str],
    store_on_host: StoreOnHost,
) -> list[str]:
    """Have nodes store the file in place of their present one. Returns the errors."""
    failures: list[str] = []
    by_file: dict[str, list[int]] = {}
    for pnn in nodes:
        by_file.setdefault(stored_ids.get(pnn, ""), []).append(pnn)
    for replaces, pnns in by_file.items():
        request = ConfigurationRequest(ConfigurationOperation.STORE, text, replaces)
        reports, findings = request_reports(cluster.connection, request, pnns)
        failures += [each.text for each in findings]
        for pnn, report in reports.items():
            if report.problems.startswith(NEEDS_ADMINISTRATOR):
                failures += store_on_host(pnn, report.problems.strip())
            else:
                failures += [f"node {pnn}: {line}" for line in report.problems.splitlines()]
    return failures


def _activate(cluster: Cluster, plan: _Changes, is_in_time: Callable[[], bool] = lambda: True) -> list[str]:
    """Activate the changes that need no restart, until the deadline. Returns the errors."""
    failures: list[str] = []
    for pnn, changed in plan.items():
        failures += set_values(cluster, pnn, changed, is_in_time)
    if not is_in_time():
        return failures
    if any(
        name.startswith((facts.NODE, facts.FENCE)) or name in _QUORUM_FACTS
        for changed in plan.values()
        for name, _b, _a in changed
    ):
        failures += _reload_nodes(cluster, plan)
    moved = [
        pnn
        for pnn, changed in plan.items()
        if any(each[0].startswith((facts.ADDRESS, facts.HOME)) for each in changed)
    ]
    if moved:
        try:
            addresses.reload(cluster, moved)
        except ClientError as error:
            failures.append(str(error))
    return failures


def set_values(
    cluster: Cluster,
    pnn: int,
    changed: list[tuple[str, str | None, str | None]],
    is_in_time: Callable[[], bool] = lambda: True,
) -> list[str]:
    """Give a running node the tunables and the log level among these changes. Returns the errors."""
    failures = []
    # Raise values before others are lowered: a node refuses tunables that are too low together.
    for name, _before, after in sorted(changed, key=lambda each: _is_lowered(*each)):
        try:
            if is_in_time():
                _set_value(cluster, pnn, name, after)
        except ClientError as error:
            failures.append(f"node {pnn}: {error}")
    return failures


def _is_lowered(name: str, before: str | None, after: str | None) -> bool:
    return name.startswith(facts.TUNABLE) and int(after or 0) < int(before or 0)


def _set_value(cluster: Cluster, pnn: int, name: str, after: str | None) -> None:
    if name.startswith(facts.TUNABLE) and after is not None:
        value = TunableValue(name.removeprefix(facts.TUNABLE), int(after))
        cluster.connection.ask(Control.SET_TUNABLE, value, destnode=pnn)
    elif name == facts.LOG_LEVEL and after is not None:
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
    except ClientError as error:
        return [f"the nodes were not reloaded: {error}"]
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
        except ClientError as error:
            failures.append(f"recoveries stay disabled for up to {seconds} s: {error}")
    return failures


# -- facts --------------------------------------------------------------------------------------------


def _names_needing_restart(changed: list[tuple[str, str | None, str | None]]) -> list[str]:
    return [name for name, _before, _after in changed if facts.needs_restart(name)]

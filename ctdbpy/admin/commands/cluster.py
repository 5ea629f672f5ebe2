# SPDX-License-Identifier: GPL-3.0-or-later
"""The whole cluster: its health verdict, leader, quorum, cluster lock and recoveries."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import ClassVar, Final

from ctdbpy.admin.commands import pause
from ctdbpy.admin.commands.answers import Answer, format_timestamp, pnn_or_none
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.commands.states import NodeState, node_states
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.quorum import ArbiterView, QuorumState, arbiter_views, profiles_of, quorum_of
from ctdbpy.client.targets import require_active, resolve_node
from ctdbpy.conditions import codes
from ctdbpy.diagnosis.checks import findings
from ctdbpy.diagnosis.checks.peers import differing_values
from ctdbpy.diagnosis.health import snapshot, verdict
from ctdbpy.diagnosis.health.link_security import link_states, security_notes
from ctdbpy.diagnosis.health.services import services_of
from ctdbpy.wire.arbiter import ArbiterStatus
from ctdbpy.wire.constants import INVALID_GENERATION, RecoveryMode, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.link_security import REFUSED
from ctdbpy.wire.nodes import VnnMap
from ctdbpy.wire.profiles import PERSISTENT_HANDLES

#: Slightly longer than the interval of the leader's broadcasts.
LEADER_WAIT_S: Final = 1.2


@dataclass(frozen=True, slots=True)
class Finding(Answer):
    """A problem, its fix, and the affected node or address.

    Attributes:
        level: `WARNING` needs attention. `ERROR` means that clients cannot work. `OK` is a note.
        cause: The group of its code, such as `storage`. Each group has an alert.
        since_at: When it began, if that is known.
        code: What is wrong, as a name that stays the same in later releases (`ctdbctl explain`).
        because: The codes of its causes, the direct one first.
        repair_code: The code that `repair` belongs to.
        subject: The path, interface or other object that it is about.
        facts: The values in its words and in those of its causes, by name.
        reason: The words of its direct cause, or its own words without the nodes that report it.
        risk: For a standing risk, `possible` or `proven`. A possible or muted one has the level `OK`.
        muted: The reason with which it was muted.
        services: Which of `smb`, `nfs` and `iscsi` it can affect.
    """

    level: str
    cause: str
    text: str
    repair: str | None = None
    node: int | None = None
    name: str | None = None
    address: str | None = None
    since_at: str | None = None
    code: str = ""
    because: tuple[str, ...] = ()
    repair_code: str | None = None
    subject: str | None = None
    facts: Mapping[str, str] | None = None
    reason: str | None = None
    risk: str | None = None
    muted: str | None = None
    services: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Verdict(Answer):
    """The health of the cluster.

    Attributes:
        level: `OK`, `WARNING` or `ERROR`.
        text: A one-line summary.
        is_cut_off: The queried node speaks only for itself: nodes that it cannot reach may serve.
    """

    level: str
    text: str
    findings: tuple[Finding, ...] = ()
    is_cut_off: bool = False


@dataclass(frozen=True, slots=True)
class OtherFile(Answer):
    """A node whose configuration specifies a different quorum from the active one."""

    OLD: ClassVar[Mapping[str, str]] = {"node": "pnn"}

    node: int
    wants: str
    name: str | None = None


@dataclass(frozen=True, slots=True)
class Arbiter(Answer):
    """The third vote of two nodes.

    Attributes:
        state: `ready`, `voted` (a node has its vote), `not-enrolled`, `unwritable`, or `unreachable` for at
            least one node.
        release: Its version.
        voted_for: The node that has its vote.
    """

    address: str
    state: str
    release: str | None = None
    voted_for: int | None = None


@dataclass(frozen=True, slots=True)
class Quorum(Answer):
    """The quorum that nodes need in order to serve.

    Attributes:
        needed: A description of the rule.
        quorum: `majority`, `lock` or `none`.
        nodes: The voting nodes.
        changes_to: The next rule, while a change is in progress.
        waits: Why the configured rule is not active yet.
    """

    needed: str
    quorum: str
    nodes: tuple[int, ...]
    changes_to: str | None = None
    waits: str | None = None
    other_files: tuple[OtherFile, ...] = ()
    arbiter: Arbiter | None = None


@dataclass(frozen=True, slots=True)
class LinkRules(Answer):
    """Whether the queried node accepts unencrypted links, and whether it has the cluster key."""

    setting: str
    has_key: bool


@dataclass(frozen=True, slots=True)
class Qualification(Answer):
    """The last complete run of `ctdbctl qualify` that is known to the queried node.

    Attributes:
        path: The tested file system.
        verdict: `qualified`, `not qualified` or `not tested`.
        changes: What has changed on the nodes since the run.
        text: A one-line summary.
    """

    path: str
    verdict: str
    tested_at: str
    changes: tuple[str, ...]
    text: str


@dataclass(frozen=True, slots=True)
class ClusterStatus(Answer):
    """The cluster as seen by one node.

    Attributes:
        this_node: The queried node.
        recovery_mode: `NORMAL` or `RECOVERY`.
        lmasters: The lmasters of the current generation.
        unserved_addresses: Public addresses that no node serves.
        notes: Remarks that do not affect the verdict.
        is_paused: An administrator has paused the cluster's automatic actions, until `paused_until_at`.
        qualification: Not set if the cluster was never tested.
        schema_version: The version of the API and of the JSON output. Within a version, fields are only
            added.
    """

    verdict: Verdict
    this_node: int
    run_state: str
    leader: int | None
    recovery_mode: str
    generation: int | None
    lmasters: tuple[int, ...]
    quorum: Quorum | None
    nodes: tuple[NodeState, ...]
    leader_name: str | None = None
    unserved_addresses: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    link_security: LinkRules | None = None
    #: Front ends fill this in: the daemons do not know it (`admin.qualify.drift`).
    qualification: Qualification | None = None
    schema_version: int = 1
    is_paused: bool = False
    paused_until_at: str | None = None


@command("Cluster", Role.VIEW)
def judge(cluster: Cluster, *, settle_s: float = snapshot.SETTLE_S) -> Verdict:
    """Show whether the cluster serves its clients, and what has to be fixed.

    Args:
        settle_s: How long to wait for a running recovery to finish.
    """
    return verdict_of(verdict.evaluate(snapshot.collect(cluster.connection, settle_s=settle_s)))


def verdict_of(found: verdict.HealthVerdict) -> Verdict:
    """Convert the result of the health evaluation to an answer."""
    return Verdict(found.level.name, found.text, tuple(map(_to_answer, found.findings)), found.is_cut_off)


def _to_answer(found: findings.Finding) -> Finding:
    condition = found.condition
    code, *because = (each.code.name for each in condition.chain())
    # The subject of a LUN's cause is a directory, which may have other LUNs.
    subject = condition.fact("file") if condition.code == codes.LUN_NOT_SERVED else condition.subject
    return Finding(
        found.level.name,
        found.cause.value,
        found.text,
        found.repair or None,
        found.node,
        address=found.address,
        since_at=None if found.since_us is None else format_timestamp(found.since_us),
        code=code,
        because=tuple(because),
        repair_code=condition.repair_code or None,
        subject=subject or None,
        facts=dict(fact for each in reversed([*condition.chain()]) for fact in each.facts),
        reason=(condition if found.reporters else condition.because or condition).text,
        risk=condition.code.risk.value if condition.code.risk else None,
        muted=found.muted or None,
        services=services_of(condition),
    )


@command("Cluster", Role.VIEW)
def status(cluster: Cluster, *, settle_s: float = snapshot.SETTLE_S) -> ClusterStatus:
    """Show the verdict, the nodes with their addresses, the leader, and the quorum."""
    connection = cluster.connection
    view = snapshot.collect(connection, settle_s=settle_s)
    profiles = profiles_of(connection)
    leader = view.leader if view.leader is not None else leader_of(connection)
    nodes = node_states(connection, view.nodes, view.reasons, leader, profiles, view.addresses)
    health = verdict.evaluate(view)
    links = link_states(profiles.get(connection.pnn))
    others = [each.node for each in nodes if not each.this_node and each.link not in (None, REFUSED)]
    vnnmap: VnnMap = connection.ask(Control.GETVNNMAP)
    storage_costs = {each.get("storage_cost") for each in profiles.values()} - {""}
    return ClusterStatus(
        verdict=verdict_of(health),
        this_node=connection.pnn,
        run_state=RunState(connection.ask(Control.GET_RUNSTATE)).name,
        leader=leader,
        recovery_mode=_recovery_mode(connection, connection.pnn),
        generation=_generation(vnnmap),
        lmasters=tuple(vnnmap.map),
        quorum=_quorum(quorum_of(profiles, connection.pnn), arbiter_views(profiles)),
        nodes=tuple(replace(each, service=health.services[each.node]) for each in nodes),
        unserved_addresses=tuple(address for address, pnn in view.addresses.items() if pnn is None),
        notes=(
            *mixed_release_notes(nodes),
            *unsafe_handle_notes(nodes),
            *(security_notes(profiles, connection.pnn, others) if len(nodes) > 1 else ()),
            *(sorted(storage_costs) if len(nodes) > 1 else ()),
        ),
        link_security=LinkRules(links.security.value, links.has_key),
        is_paused=connection.pnn in profiles and bool(profiles[connection.pnn].get("paused")),
        paused_until_at=pause.end_of_pause(view.reasons),
    )


def mixed_release_notes(nodes: Iterable[NodeState]) -> Iterator[str]:
    """Yield a note if nodes run different releases. New features stay off until all nodes support them."""
    present = (node for node in nodes if "DISCONNECTED" not in node.state)
    releases = {node.node: (node.profile or {}).get("version") or "an older one" for node in present}
    if values := differing_values(releases):
        yield f"nodes run different releases: {'; '.join(values)}. Finish the upgrade soon"


def unsafe_handle_notes(nodes: Iterable[NodeState]) -> Iterator[str]:
    """Yield a note if a node's release acknowledges Samba 4.25's PUSH_RECORD without replicating it."""
    features = {
        str(node.node): (node.profile or {}).get("features", "").split()
        for node in nodes
        if "DISCONNECTED" not in node.state
    }
    older = [pnn for pnn in features if PERSISTENT_HANDLES not in features[pnn]]
    if older and any(features.values()):  # A cluster of ctdbd has no profiles.
        yield f"persistent SMB handles are not safe: an older release runs on node {', '.join(older)}"


def _quorum(state: QuorumState | None, views: Mapping[int, ArbiterView]) -> Quorum | None:
    """None if the nodes have not agreed on a quorum, as with upstream's daemon."""
    if state is None:
        return None
    rule, next_rule = state.agreement.rule, state.agreement.next_rule
    return Quorum(
        needed=str(state.agreement),
        quorum=rule.quorum.value,
        nodes=tuple(rule.members),
        changes_to=None if next_rule is None else str(next_rule),
        waits=state.waits or None,
        other_files=tuple(OtherFile(pnn, str(configured)) for pnn, configured in state.differing.items()),
        arbiter=_arbiter(rule.arbiter, views) if rule.arbiter and views else None,
    )


def _arbiter(address: str, views: Mapping[int, ArbiterView]) -> Arbiter:
    holder = next((pnn for pnn, each in views.items() if each.status is ArbiterStatus.VOTED), None)
    worst = min((each.status for each in views.values()), key=list(ArbiterStatus).index)
    return Arbiter(
        address,
        (worst if holder is None else ArbiterStatus.VOTED).value,
        max(each.release for each in views.values()) or None,
        holder,
    )


def leader_of(connection: Connection) -> int | None:
    """The leader that this node follows, or None."""
    pnn = connection.try_ask(Control.GET_LEADER)
    if pnn is None:
        # Upstream's daemon does not know this control. Wait for the leader's broadcast, which comes each
        # second.
        return Cluster(connection).leader(LEADER_WAIT_S)
    return pnn_or_none(pnn)


# -- leader, lmasters, lock, recovery -----------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Leader(Answer):
    """The leader that the queried node follows, if any."""

    leader: int | None
    leader_name: str | None = None


@dataclass(frozen=True, slots=True)
class Lmaster(Answer):
    """The lmaster of all keys with this hash, modulo the number of lmasters."""

    hash: int
    lmaster: int
    lmaster_name: str | None = None


@dataclass(frozen=True, slots=True)
class Lmasters(Answer):
    """The vnnmap. The generation is not set during a recovery."""

    generation: int | None
    lmasters: tuple[Lmaster, ...]


@dataclass(frozen=True, slots=True)
class Mode(Answer):
    """`recovery_mode` is `NORMAL`, or `RECOVERY` while databases wait for a recovery."""

    recovery_mode: str


@dataclass(frozen=True, slots=True)
class LockStatus(Answer):
    """The cluster lock (a file or a helper program) and its holder. Nothing is set without a lock."""

    lock: str | None
    is_held: bool | None = None
    held_by: int | None = None
    held_by_name: str | None = None


@command("Cluster", Role.VIEW)
def leader(cluster: Cluster) -> Leader:
    """Show which node is the leader."""
    return Leader(leader_of(cluster.connection))


@command("Cluster", Role.VIEW)
def lmasters(cluster: Cluster, *, node: int | None = None) -> Lmasters:
    """Show the current generation and its lmasters."""
    vnnmap: VnnMap = cluster.connection.ask(
        Control.GETVNNMAP, destnode=resolve_node(cluster.connection, node)
    )
    return Lmasters(_generation(vnnmap), tuple(Lmaster(*each) for each in enumerate(vnnmap.map)))


def _generation(vnnmap: VnnMap) -> int | None:
    return None if vnnmap.generation == INVALID_GENERATION else vnnmap.generation


@command("Cluster", Role.VIEW)
def mode(cluster: Cluster, *, node: int | None = None) -> Mode:
    """Show whether a recovery is in progress."""
    return Mode(_recovery_mode(cluster.connection, resolve_node(cluster.connection, node)))


def _recovery_mode(connection: Connection, pnn: int) -> str:
    found = connection.control(Control.GET_RECMODE, destnode=pnn).status
    return "NORMAL" if found == RecoveryMode.NORMAL else "RECOVERY"


@command("Cluster", Role.VIEW)
def lock_status(cluster: Cluster, *, node: int | None = None) -> LockStatus:
    """Show the cluster lock that a leader has to hold, and the node that holds it."""
    connection = cluster.connection
    path = connection.ask(Control.GET_RECLOCK_FILE, destnode=resolve_node(connection, node)) or None
    if path is None:
        return LockStatus(None)
    holders = [pnn for pnn, profile in profiles_of(connection).items() if profile.holds_lock]
    return LockStatus(path, bool(holders), holders[0] if holders else None)


@dataclass(frozen=True, slots=True)
class Recovered(Answer):
    """A recovery has started, or has finished with a new generation."""

    done: str
    generation: int | None = None


@command("Cluster", Role.OPERATE)
def recover(cluster: Cluster, *, node: int | None = None, wait: bool = True) -> Recovered:
    """Run a recovery of the databases. Clients wait for a moment, and no data is lost."""
    connection = cluster.connection
    pnn = resolve_node(connection, node)
    require_active(connection, "recover the databases")
    if not wait:
        connection.ask(Control.SET_RECMODE, RecoveryMode.ACTIVE, destnode=pnn)
        return Recovered("a recovery begins")
    cluster.recover(pnn)
    generation = cluster.generation()
    return Recovered(f"the databases are recovered, generation {generation}", generation)

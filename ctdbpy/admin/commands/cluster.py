# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster at a glance: whether it serves, what has to be repaired, its leader, and how busy it is."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import ClassVar, Final

from ctdbpy.admin.commands.answers import Answer, known
from ctdbpy.admin.commands.states import NodeState, node_states
from ctdbpy.admin.commands.targets import need_active, target
from ctdbpy.admin.health import snapshot, verdict
from ctdbpy.admin.health.link_security import link_states, security_notes
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.quorum import QuorumState, profiles_of, quorum_of
from ctdbpy.wire.constants import INVALID_GENERATION, RecoveryMode, RunState
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.link_security import REFUSED
from ctdbpy.wire.profiles import PERSISTENT_HANDLES
from ctdbpy.wire.structures import VnnMap

#: A little more than a leader's time between two broadcasts.
BROADCAST_S: Final = 1.2


@dataclass(frozen=True, slots=True)
class Finding(Answer):
    """A problem that an administrator should know, how to repair it, and the node or address concerned.

    level: `WARNING`: look at it. `ERROR`: clients cannot work. cause: One word for programs
    (`admin.health.verdict.Cause`).
    """

    level: str
    cause: str
    text: str
    repair: str | None = None
    node: int | None = None
    name: str | None = None
    address: str | None = None


@dataclass(frozen=True, slots=True)
class Verdict(Answer):
    """Whether the cluster serves: `level` is `OK`, `WARNING` or `ERROR`, `text` the result in one line."""

    level: str
    text: str
    findings: tuple[Finding, ...] = ()


@dataclass(frozen=True, slots=True)
class OtherFile(Answer):
    """A node whose files ask for another quorum than the one that all nodes follow."""

    OLD: ClassVar[Mapping[str, str]] = {"node": "pnn"}

    node: int
    wants: str
    name: str | None = None


@dataclass(frozen=True, slots=True)
class Quorum(Answer):
    """What nodes need in order to serve.

    needed: In words. quorum: `majority`, `lock` or `none`. nodes: Those that count. changes_to: The next
    agreement, while it changes. waits: Why the one in the files does not come into force yet.
    """

    needed: str
    quorum: str
    nodes: tuple[int, ...]
    changes_to: str | None = None
    waits: str | None = None
    other_files: tuple[OtherFile, ...] = ()


@dataclass(frozen=True, slots=True)
class LinkRules(Answer):
    """Whether the asked node takes plain links, and has the cluster key."""

    setting: str
    has_key: bool


@dataclass(frozen=True, slots=True)
class Qualification(Answer):
    """The last whole run of `ctdbctl qualify` that the asked node knows.

    path: The file system. verdict: `qualified`, `not qualified` or `not tested`. changes: What is different
    on the nodes since then. text: All this in a sentence.
    """

    path: str
    verdict: str
    tested_at: str
    changes: tuple[str, ...]
    text: str


@dataclass(frozen=True, slots=True)
class ClusterStatus(Answer):
    """The cluster as one node knows it.

    this_node: The node that was asked. recovery_mode: `NORMAL` or `RECOVERY`. lmasters: Of the present
    generation. unserved_addresses: Public addresses that no node serves. notes: What else to know.
    qualification: Not set if the cluster was never tested.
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
    #: Of the API and of the JSON of `ctdbctl`. Within one version, fields are only added.
    schema_version: int = 1


def judge(cluster: Cluster, *, settle_s: float = snapshot.SETTLE_S) -> Verdict:
    """Whether the cluster serves, and what has to be repaired.

    settle_s: How long to wait for the end of a recovery that is under way.
    """
    return verdict_of(verdict.judge(snapshot.look(cluster.connection, settle_s=settle_s)))


def verdict_of(found: verdict.Verdict) -> Verdict:
    """A verdict as an answer."""
    findings = (
        Finding(
            each.level.name,
            each.cause.value,
            each.text,
            each.repair or None,
            each.node,
            address=each.address,
        )
        for each in found.findings
    )
    return Verdict(found.level.name, found.text, tuple(findings))


def status(cluster: Cluster, *, settle_s: float = snapshot.SETTLE_S) -> ClusterStatus:
    """The verdict, the nodes with their addresses, the leader, and the quorum."""
    connection = cluster.connection
    seen = snapshot.look(connection, settle_s=settle_s)
    profiles = profiles_of(connection)
    leader = seen.leader if seen.leader is not None else leader_of(connection)
    nodes = node_states(connection, seen.nodes, seen.reasons, leader, profiles, seen.addresses)
    links = link_states(profiles.get(connection.pnn))
    others = [each.node for each in nodes if not each.this_node and each.link not in (None, REFUSED)]
    vnnmap: VnnMap = connection.ask(Control.GETVNNMAP)
    storage_costs = {each.get("storage_cost") for each in profiles.values()} - {""}
    return ClusterStatus(
        verdict=verdict_of(verdict.judge(seen)),
        this_node=connection.pnn,
        run_state=RunState(connection.ask(Control.GET_RUNSTATE)).name,
        leader=leader,
        recovery_mode=_recovery_mode(connection, connection.pnn),
        generation=_generation(vnnmap),
        lmasters=tuple(vnnmap.map),
        quorum=_quorum(quorum_of(profiles, connection.pnn)),
        nodes=nodes,
        unserved_addresses=tuple(address for address, pnn in seen.addresses.items() if pnn is None),
        notes=(
            *mixed_releases(nodes),
            *unsafe_handles(nodes),
            *(security_notes(profiles, connection.pnn, others) if len(nodes) > 1 else ()),
            *(sorted(storage_costs) if len(nodes) > 1 else ()),
        ),
        link_security=LinkRules(links.security.value, links.has_key),
    )


def mixed_releases(nodes: Iterable[NodeState]) -> Iterator[str]:
    """A note if nodes run different releases. New functions wait until all nodes have them."""
    by_release: dict[str, list[str]] = {}
    for node in nodes:
        if "DISCONNECTED" not in node.state:
            release = (node.profile or {}).get("version") or "an older one"
            by_release.setdefault(release, []).append(str(node.node))
    if len(by_release) > 1:
        told = "; ".join(f"{release} on node {', '.join(pnns)}" for release, pnns in by_release.items())
        yield f"nodes run different releases: {told}. Finish the upgrade soon"


def unsafe_handles(nodes: Iterable[NodeState]) -> Iterator[str]:
    """A note if a node runs a release that acknowledges the pushes of Samba 4.25 without copying them."""
    features = {
        str(node.node): (node.profile or {}).get("features", "").split()
        for node in nodes
        if "DISCONNECTED" not in node.state
    }
    older = [pnn for pnn in features if PERSISTENT_HANDLES not in features[pnn]]
    if older and any(features.values()):  # A cluster of ctdbd has no profiles.
        yield f"persistent SMB handles are not safe: an older release runs on node {', '.join(older)}"


def _quorum(found: QuorumState | None) -> Quorum | None:
    """None if the nodes have no agreement on it, as with upstream's daemon."""
    if found is None:
        return None
    rule, coming = found.agreement.rule, found.agreement.coming
    return Quorum(
        needed=str(found.agreement),
        quorum=rule.quorum.value,
        nodes=tuple(rule.members),
        changes_to=None if coming is None else str(coming),
        waits=found.waits or None,
        other_files=tuple(OtherFile(pnn, str(wanted)) for pnn, wanted in found.differing.items()),
    )


def leader_of(connection: Connection) -> int | None:
    """The leader that this node follows, or None."""
    reply = connection.control(Control.GET_LEADER)
    if reply.status != 0:
        # Upstream's daemon does not know this control. Wait for the leader's broadcast, which comes each
        # second.
        return Cluster(connection).leader(BROADCAST_S)
    pnn: int = decode_reply(Control.GET_LEADER, reply.data)
    return known(pnn)


# -- leader, lmasters, lock, recovery -----------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Leader(Answer):
    """The leader, None if the asked node follows none."""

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
    """The generation, None during a recovery, and its lmasters."""

    generation: int | None
    lmasters: tuple[Lmaster, ...]


@dataclass(frozen=True, slots=True)
class Mode(Answer):
    """`recovery_mode` is `NORMAL`, or `RECOVERY` while databases wait for a recovery."""

    recovery_mode: str


@dataclass(frozen=True, slots=True)
class LockStatus(Answer):
    """The cluster lock (a file or a program) and the node that holds it; all None if there is no lock."""

    lock: str | None
    is_held: bool | None = None
    held_by: int | None = None
    held_by_name: str | None = None


def leader(cluster: Cluster) -> Leader:
    """Which node leads."""
    return Leader(leader_of(cluster.connection))


def lmasters(cluster: Cluster, *, node: int | None = None) -> Lmasters:
    """The generation, and the lmasters since the recovery that began it."""
    vnnmap: VnnMap = cluster.connection.ask(Control.GETVNNMAP, destnode=target(cluster.connection, node))
    return Lmasters(_generation(vnnmap), tuple(Lmaster(*each) for each in enumerate(vnnmap.map)))


def _generation(vnnmap: VnnMap) -> int | None:
    return None if vnnmap.generation == INVALID_GENERATION else vnnmap.generation


def mode(cluster: Cluster, *, node: int | None = None) -> Mode:
    """Whether a recovery is under way."""
    return Mode(_recovery_mode(cluster.connection, target(cluster.connection, node)))


def _recovery_mode(connection: Connection, pnn: int) -> str:
    found = connection.control(Control.GET_RECMODE, destnode=pnn).status
    return "NORMAL" if found == RecoveryMode.NORMAL else "RECOVERY"


def lock_status(cluster: Cluster, *, node: int | None = None) -> LockStatus:
    """The cluster lock that a leader has to hold, and the node that holds it."""
    connection = cluster.connection
    path = connection.ask(Control.GET_RECLOCK_FILE, destnode=target(connection, node)) or None
    if path is None:
        return LockStatus(None)
    holders = [pnn for pnn, profile in profiles_of(connection).items() if profile.holds_lock]
    return LockStatus(path, bool(holders), holders[0] if holders else None)


@dataclass(frozen=True, slots=True)
class Recovered(Answer):
    """A recovery has begun, or has ended with a new generation."""

    done: str
    generation: int | None = None


def recover(cluster: Cluster, *, node: int | None = None, wait: bool = True) -> Recovered:
    """Run a recovery of the databases. Clients wait for a moment, and no data is lost."""
    connection = cluster.connection
    number = target(connection, node)
    need_active(connection, "recover the databases")
    if not wait:
        connection.ask(Control.SET_RECMODE, RecoveryMode.ACTIVE, destnode=number)
        return Recovered("a recovery begins")
    cluster.recover(number)
    generation = cluster.generation()
    return Recovered(f"the databases are recovered, generation {generation}", generation)

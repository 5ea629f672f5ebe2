# SPDX-License-Identifier: GPL-3.0-or-later
"""Decides whether a cluster serves, and what an administrator has to do, from what its nodes report.

The verdict is the health status: a list of findings, each one problem. `evaluate` is a pure function of the
facts that `snapshot` collects. The CLI, the metrics and the web UI only show the findings.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Code, Condition, Risk
from ctdbpy.diagnosis.checks.findings import Cause, Finding, Level, finding, format_nodes
from ctdbpy.diagnosis.checks.registry import Scope, check, checks_of, run_checks
from ctdbpy.diagnosis.health.reasons import condition_of
from ctdbpy.wire.addresses import Iface
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.extensions import FLAGS, SUSPENDED, TROUBLE, Reason
from ctdbpy.wire.maintenance import Maintenance
from ctdbpy.wire.nodes import NodeEntry

#: A recovery, or the move of an address, is an error only if it takes longer than this.
TRANSIENT_S: Final = 15.0
#: A clock is wrong if it differs by more. `config check` is stricter, because it sends no alert.
CLOCK_WRONG_S: Final = 10.0

#: By flag, most serious first: the code for a node that has it, and one word for that state.
_FLAG_CODES: Final = {
    NodeFlag.DISCONNECTED: (codes.NODE_DISCONNECTED, "not reachable"),
    NodeFlag.BANNED: (codes.NODE_BANNED, "banned"),
    NodeFlag.STOPPED: (codes.NODE_STOPPED, "stopped"),
    NodeFlag.PERMANENTLY_DISABLED: (codes.NODE_DISABLED, "disabled"),
    NodeFlag.UNHEALTHY: (codes.NODE_UNHEALTHY, "unhealthy"),
}
#: The leader waits, because the connected nodes may lack the cluster's data.
DATA_WAITS: Final = (codes.DATABASES_STALE, codes.DATABASES_LOST, codes.SITE_MAY_BE_PROMOTED)
#: The leader reports one of these while it does not begin a recovery.
_RECOVERY_WAITS: Final = (codes.WAITING_FOR_FENCE, *DATA_WAITS)
#: The files delete nodes, and so no node can lead.
_DELETIONS: Final = (codes.NODE_REMOVED, codes.QUORUM_COUNTS_DELETED)
_LOCK_IS_UNUSABLE: Final = (
    codes.LOCK_FAILING,
    codes.LOCK_TIMEOUT,
    codes.LOCK_HANGS,
    codes.LOCK_UNMOUNTED,
    codes.LOCK_UNVERIFIED,
)
#: A node reports one of these if it is on the losing side of a partition.
_OUTNUMBERED: Final = (codes.SITE_CUT_OFF, codes.NO_QUORUM, codes.NO_VOTE, codes.LOCK_HELD_ELSEWHERE)
_INTERFACE_FAULTS: Final = (codes.INTERFACE_DOWN, codes.INTERFACE_MISSING, codes.INTERFACE_MARKED_DOWN)
#: Findings that can be the reason why nodes have flags or are suspended. They come before those findings.
_CAUSES_OF_FLAGS: Final = (
    codes.LINK_DOWN,
    codes.LINK_REFUSED,
    codes.RELEASE_TOO_OLD,
    codes.WRONG_MTU,
    codes.DATABASE_LOCKED,
    codes.REMOTE_NODE_FAILING,
    codes.SHARED_DISK_LOST_HERE,
    codes.SCRIPT_HANGS,
)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """What one node knows about its cluster.

    nodes: All nodes but deleted ones. reasons: Those that are valid now. events: Past events, oldest first.
    is_recovering: A recovery was under way, and `collect` has waited in vain for its end.
    addresses: By public address, the node that serves it, or None.
    interfaces: By address without a node, then by pnn: the interfaces that may carry it.
    damaged: By name, what is wrong with persistent databases of this node (`pnn`).
    links: By pnn, for nodes that were asked: by pnn of each other node, whether it is connected.
    maintenance: By pnn, for nodes that are out of service as planned.
    dead_interface: The interface of this node's private address, if it has no link.
    recovering_s: For how long the cluster has been recovering; None if the node does not say.
    moving: Addresses without a node that the leader has just given to a healthy one.
    files: By pnn, for the nodes that say so: the digest of their cluster.yaml.
    risks: By pnn, what its last survey has found. mutes: By code and subject, the reason.
    hosts: By public address, the nodes that may host it, if that is not all of them.
    nfs_grace: Why the NFS server of this node is in a grace period.
    forwarded: By pnn and address, how many SMB clients the node keeps although the address has left it.
    clocks_s: By pnn, for the nodes that were asked: their wall clocks at about the same moment.
    without_vote: The nodes that do not count for the quorum, such as those of remote sites.
    """

    pnn: int
    nodes: tuple[NodeEntry, ...]
    reasons: tuple[Reason, ...] = ()
    events: tuple[Reason, ...] = ()
    leader: int | None = None
    is_recovering: bool = False
    addresses: Mapping[str, int | None] = field(default_factory=dict)
    interfaces: Mapping[str, Mapping[int, tuple[Iface, ...]]] = field(default_factory=dict)
    damaged: Mapping[str, str] = field(default_factory=dict)
    links: Mapping[int, Mapping[int, bool]] = field(default_factory=dict)
    maintenance: Mapping[int, Maintenance] = field(default_factory=dict)
    dead_interface: str = ""
    recovering_s: float | None = None
    moving: Collection[str] = ()
    files: Mapping[int, str] = field(default_factory=dict)
    risks: Mapping[int, Collection[Condition]] = field(default_factory=dict)
    mutes: Mapping[tuple[str, str], str] = field(default_factory=dict)
    hosts: Mapping[str, frozenset[int]] = field(default_factory=dict)
    nfs_grace: str = ""
    forwarded: Mapping[tuple[int, str], int] = field(default_factory=dict)
    clocks_s: Mapping[int, float] = field(default_factory=dict)
    without_vote: Collection[int] = ()

    def flags(self, pnn: int) -> NodeFlag:
        return next((NodeFlag(node.flags) for node in self.nodes if node.pnn == pnn), NodeFlag(0))

    def reason(self, pnn: int, flag: NodeFlag) -> Condition | None:
        """Why a node has a flag, None if no reason is known."""
        reasons = (each for each in self.reasons if (each.pnn, each.flags) == (pnn, flag))
        return next((condition_of(each) for each in reasons if each.kind not in (SUSPENDED, TROUBLE)), None)

    def since_us(self, pnn: int, kind: str, flag: int = 0) -> int | None:
        """When a node's oldest reason of this kind began. With `flag`, only its reason counts."""
        reasons = (each for each in self.reasons if (each.pnn, each.kind) == (pnn, kind))
        return min((each.wall_us for each in reasons if flag in (0, each.flags)), default=None)

    def reported(self, pnn: int, kind: str, *wanted: Code) -> list[Condition]:
        """A node's own conditions of this kind that do not belong to a flag; with codes, only those."""
        found = (condition_of(each) for each in self.reasons if (each.pnn, each.kind) == (pnn, kind))
        return [each for each in found if not wanted or each.code in wanted]

    def said(self, pnn: int, kind: str) -> list[str]:
        """The words of `reported`."""
        return [each.text for each in self.reported(pnn, kind)]

    @property
    def active(self) -> list[int]:
        return [node.pnn for node in self.nodes if not node.flags & NodeFlag.INACTIVE]

    @property
    def unreached(self) -> list[int]:
        return [node.pnn for node in self.nodes if node.flags & NodeFlag.DISCONNECTED]

    @property
    def voters(self) -> list[int]:
        return [node.pnn for node in self.nodes if node.pnn not in self.without_vote]


@dataclass(frozen=True, slots=True)
class HealthVerdict:
    """The findings, worst first. `text` is the result in one line.

    is_cut_off: The asked node does not serve, and cannot know whether the nodes beyond its reach do.
    services: By pnn, the verdict on each node: a level's name, `MAINTENANCE` or `UNKNOWN`.
    """

    findings: tuple[Finding, ...]
    summary: str
    is_cut_off: bool = False
    services: Mapping[int, str] = field(default_factory=dict)

    @property
    def outage(self) -> Finding | None:
        """The first error that ends all service. A full share or one unserved address does not."""
        return next(
            (each for each in self.findings if each.level is Level.ERROR and not each.is_partial), None
        )

    @property
    def level(self) -> Level:
        return self.findings[0].level if self.findings else Level.OK

    @property
    def text(self) -> str:
        return f"{self.level.name}: {self.headline}"

    @property
    def headline(self) -> str:
        return self.findings[0].text if self.level else self.summary


def evaluate(sight: Snapshot, *, is_strict: bool = False) -> HealthVerdict:
    """Look for all known problems. The worst come first, and causes before their consequences.

    is_strict: Even a recovery or a move that has just begun is an error. It is for callers that need proof
    that the cluster serves.
    """
    if is_strict:
        sight = replace(sight, recovering_s=None, moving=())
    findings = sorted(
        (_with_risk_level(sight, each) for each in run_checks(sight, Scope.STATUS)),
        key=lambda each: (
            -each.level,
            each.condition.code.risk is not None,
            each.level is Level.ERROR or each.condition.code not in _CAUSES_OF_FLAGS,
        ),
    )
    is_cut_off = any(each.cause is Cause.NO_SERVICE and each.node is not None for each in findings)
    return HealthVerdict(
        tuple(findings),
        _summary(sight),
        is_cut_off,
        {node.pnn: _service(sight, node, findings, is_cut_off) for node in sight.nodes},
    )


def _with_risk_level(snapshot: Snapshot, found: Finding) -> Finding:
    """A standing risk counts only if it is proven, and not muted."""
    code = found.condition.code
    if code.risk is None:
        return found
    muted = snapshot.mutes.get((code.name, found.condition.subject), "")
    return replace(found, level=Level.OK, muted=muted) if muted or code.risk is Risk.POSSIBLE else found


def _service(snapshot: Snapshot, node: NodeEntry, findings: list[Finding], is_cut_off: bool) -> str:
    """The verdict on one node. ERROR: it cannot serve clients, although it should."""
    if node.pnn in snapshot.maintenance:
        return "MAINTENANCE"
    is_suspended = bool(snapshot.reported(node.pnn, SUSPENDED))
    if is_cut_off and node.pnn != snapshot.pnn and not is_suspended:
        return "UNKNOWN"
    if is_suspended or node.flags & (NodeFlag.DISCONNECTED | NodeFlag.BANNED | NodeFlag.UNHEALTHY):
        return Level.ERROR.name
    levels = (
        each.level
        for each in findings
        if each.cause is Cause.NO_SERVICE or node.pnn in (each.node, *each.reporters)
    )
    return max(levels, default=Level.OK).name


def _summary(snapshot: Snapshot) -> str:
    serving = len(snapshot.nodes) - len(snapshot.maintenance)
    text = f"{_format_count(serving, 'node')} {'serves' if serving == 1 else 'serve'}"
    if snapshot.addresses:
        text += f", and {_format_count(len(snapshot.addresses), 'public address')}"
    if snapshot.maintenance:
        text += f"; {format_nodes(sorted(snapshot.maintenance))} in maintenance"
    return text


# -- checks: causes come before their consequences ---------------------------------------------------


@check(Snapshot, Scope.STATUS)
def _check_outage(snapshot: Snapshot) -> Iterator[Finding]:
    """No reachable node serves records."""
    if removals := snapshot.reported(snapshot.pnn, TROUBLE, codes.NODE_REMOVED):
        yield finding(removals[0], node=snapshot.pnn)
        return
    if not _is_interrupted(snapshot):
        return
    if _is_ordinary_recovery(snapshot):
        yield finding(codes.RECOVERY_RUNNING())
        return
    pnn, unreached, why = snapshot.pnn, snapshot.unreached, _why_no_service(snapshot)
    since_us = snapshot.since_us(pnn, SUSPENDED)
    if not (unreached and _is_cut_off(snapshot, why)):
        code = codes.NO_SERVICE_IN_REACH if unreached else codes.NO_SERVICE
        yield finding(code(node=pnn, because=why), since_us=since_us)
        return
    # A node that is cut off speaks only for itself, so its finding has its number.
    code = codes.SITE_WITHOUT_SERVICE if why.code == codes.SITE_CUT_OFF else codes.NODE_CUT_OFF
    if snapshot.dead_interface:
        why = codes.PRIVATE_LINK_DOWN(interface=snapshot.dead_interface, node=pnn, symptom=why)
    yield finding(
        code(node=pnn, absent=unreached, count=len(unreached), because=why), node=pnn, since_us=since_us
    )


def _is_interrupted(snapshot: Snapshot) -> bool:
    return snapshot.is_recovering or all(snapshot.reported(pnn, SUSPENDED) for pnn in snapshot.active)


def _is_ordinary_recovery(snapshot: Snapshot) -> bool:
    """True for a recovery that has just begun, if no node knows anything that keeps it from ending."""
    obstacles = (*_DELETIONS, *_RECOVERY_WAITS, *_LOCK_IS_UNUSABLE, codes.RECOVERIES_FAIL, codes.WRONG_MTU)
    return (
        snapshot.recovering_s is not None
        and snapshot.recovering_s < TRANSIENT_S
        and not all(snapshot.reported(pnn, SUSPENDED) for pnn in snapshot.active)
        and not (snapshot.leader is None and snapshot.reported(snapshot.pnn, SUSPENDED))
        and not _warnings(snapshot, *obstacles)
    )


def _warnings(snapshot: Snapshot, *wanted: Code) -> list[Condition]:
    """The warnings of active nodes with these codes, those of the asked node first."""
    pnns = sorted(snapshot.active, key=lambda pnn: pnn != snapshot.pnn)
    return [each for pnn in pnns for each in snapshot.reported(pnn, TROUBLE, *wanted)]


def _why_no_service(snapshot: Snapshot) -> Condition:
    """Why an outage lasts. A suspension only names what began it, so other reasons come first."""
    if not snapshot.active:
        return codes.ALL_NODES_INACTIVE(node=_first_to_resume(snapshot))
    if snapshot.leader is None and (mtu := snapshot.reported(snapshot.pnn, TROUBLE, codes.WRONG_MTU)):
        return mtu[0]
    if waits := [each for code in (*_DELETIONS, *_RECOVERY_WAITS) for each in _warnings(snapshot, code)]:
        return waits[0]
    pnns = sorted(snapshot.active, key=lambda pnn: pnn != snapshot.pnn)
    voters = snapshot.voters
    absent = [pnn for pnn in voters if pnn in snapshot.unreached]
    up, total = len(voters) - len(absent), len(voters)
    is_outnumbered = 2 * up <= total and snapshot.leader is None
    if is_outnumbered and up:
        # The other nodes only wait for a leader.
        pnns = [pnn for pnn in pnns if pnn in voters]
    suspensions = [each for pnn in pnns for each in _suspensions(snapshot, pnn)]
    failures = _warnings(snapshot, codes.RECOVERIES_FAIL)
    locks = _warnings(snapshot, *_LOCK_IS_UNUSABLE)
    if locks and (snapshot.leader is None or not (suspensions or failures)):
        return codes.NO_LEADER(because=locks[0].root)
    if suspensions:
        return suspensions[0]
    if is_outnumbered:
        return codes.TOO_FEW_NODES(up=up, total=total, node=snapshot.pnn, absent=absent)
    if failures := failures or [condition_of(each) for each in snapshot.events[-1:] if each.kind == "blame"]:
        return codes.RECOVERY_BLOCKED(because=failures[0])
    return codes.NO_LEADER() if snapshot.leader is None else codes.RECOVERY_OVERDUE(leader=snapshot.leader)


def _first_to_resume(snapshot: Snapshot) -> int:
    """The inactive node to bring back: one that is not banned, and if possible the asked one."""
    reached = (node.pnn for node in snapshot.nodes if node.pnn not in snapshot.unreached)
    return min(
        reached,
        key=lambda pnn: (bool(snapshot.flags(pnn) & NodeFlag.BANNED), pnn != snapshot.pnn),
        default=snapshot.pnn,
    )


def _suspensions(snapshot: Snapshot, pnn: int) -> list[Condition]:
    """Why a node is suspended. Older releases do not say which nodes it misses."""
    return [
        each.with_facts(node=pnn, absent=each.fact("absent") or snapshot.unreached)
        if each.code == codes.NO_QUORUM
        else each
        for each in snapshot.reported(pnn, SUSPENDED)
    ]


def _is_cut_off(snapshot: Snapshot, why: Condition) -> bool:
    """True if the nodes that the asked one does not reach may serve without it."""
    reached = [node.pnn for node in snapshot.nodes if node.pnn not in snapshot.unreached]
    if why.code in _OUTNUMBERED:
        return True
    if snapshot.leader in reached:
        return False
    serving = [pnn for pnn in snapshot.active if not snapshot.reported(pnn, SUSPENDED)]
    # If only the link to the leader is down, a third node still serves.
    votes = sum(pnn in reached for pnn in snapshot.voters)
    return 2 * votes <= len(snapshot.voters) or (bool(serving) and snapshot.pnn not in serving)


@check(Snapshot, Scope.STATUS)
def _check_shared_fault(snapshot: Snapshot) -> Iterator[Finding]:
    """No node can serve well. The public addresses then stay, because no node is better."""
    if snapshot.is_recovering and is_starting(snapshot, snapshot.pnn):
        return  # The asked node takes the others for unhealthy until they have told it their flags.
    holders = sorted({pnn for pnn in snapshot.addresses.values() if pnn is not None})
    checked = [node.pnn for node in snapshot.nodes if not is_starting(snapshot, node.pnn)]
    # Without public addresses, clients connect to the nodes' own.
    in_use = holders if snapshot.addresses else checked
    unhealthy = [pnn for pnn in in_use if snapshot.flags(pnn) == NodeFlag.UNHEALTHY]
    if holders and all(snapshot.reported(pnn, TROUBLE, codes.PUBLIC_LINKS_DOWN) for pnn in holders):
        yield finding(codes.PUBLIC_NETWORK_DOWN())
    elif unhealthy and all(node.flags for node in snapshot.nodes):
        code = codes.NO_BETTER_NODE if holders else codes.NO_HEALTHY_NODE
        yield finding(code(because=snapshot.reason(unhealthy[0], NodeFlag.UNHEALTHY)))


def is_starting(snapshot: Snapshot, pnn: int) -> bool:
    """True if a node is unhealthy only because it has not been checked yet."""
    why = snapshot.reason(pnn, NodeFlag.UNHEALTHY)
    return why is not None and why.code in (codes.NODE_STARTING, codes.SERVICES_ENABLED)


@check(Snapshot, Scope.STATUS)
def _check_addresses(snapshot: Snapshot) -> Iterator[Finding]:
    """Public addresses that no node serves although nodes are in service. One finding for each cause."""
    if _is_interrupted(snapshot):
        yield from _addresses_of_cut_off_nodes(snapshot)
        return
    is_refused = bool(_warnings(snapshot, codes.ADDRESS_REFUSED))
    by_cause: dict[Condition | None, list[str]] = {}
    for address, pnn in snapshot.addresses.items():
        if pnn is None:
            is_moving = address in snapshot.moving and not is_refused
            by_cause.setdefault(None if is_moving else _why_unserved(snapshot, address), []).append(address)
    is_partial = any(pnn is not None for pnn in snapshot.addresses.values())
    for why, addresses in by_cause.items():
        yield _unserved_finding(addresses, why, is_partial=is_partial)


def _addresses_of_cut_off_nodes(snapshot: Snapshot) -> Iterator[Finding]:
    """The nodes beyond reach may serve, but not the addresses that only suspended nodes may host."""
    if not snapshot.unreached or _is_ordinary_recovery(snapshot):
        return
    suspended = {pnn for pnn in snapshot.active if snapshot.reported(pnn, SUSPENDED)}
    lost = [
        each for each in snapshot.addresses if each in snapshot.hosts and snapshot.hosts[each] <= suspended
    ]
    if lost:
        yield _unserved_finding(lost, _why_unserved(snapshot, lost[0]), is_partial=True)


def _unserved_finding(addresses: list[str], why: Condition | None, *, is_partial: bool) -> Finding:
    """why: None for addresses that are being moved."""
    first, *more = addresses
    code = codes.ADDRESS_MOVING if why is None else codes.ADDRESS_UNSERVED
    named = f"{first} and {len(more)} more" if more else first
    condition = code(address=first, addresses=named, count=len(addresses), because=why)
    return finding(condition, address=first, is_partial=is_partial)


def why_unserved(sight: Snapshot, address: str) -> tuple[str, str]:
    """What keeps each node from serving an address, and how to repair that."""
    why = _why_unserved(sight, address)
    return why.text, why.repair


def _why_unserved(snapshot: Snapshot, address: str) -> Condition:
    #: The nodes that have each fault of an interface. So each fault is named once.
    faults: dict[Condition, list[int]] = {}
    ineligible: list[int] = []
    for pnn, known in sorted(snapshot.interfaces.get(address, {}).items()):
        if _why_ineligible(snapshot, pnn):
            ineligible.append(pnn)
        elif all(not each.link_state for each in known):
            for each in known:
                faults.setdefault(_interface_fault(snapshot, pnn, each.name), []).append(pnn)
    causes = [fault.with_facts(nodes=format_nodes(pnns)) for fault, pnns in faults.items()]
    obstacles = [each.text for each in causes]
    # Inactive nodes are not asked for their interfaces.
    others = sorted(snapshot.hosts.get(address, snapshot.unreached))
    absent = [pnn for pnn in others if pnn not in ineligible and _why_ineligible(snapshot, pnn)]
    obstacles += (f"node {pnn} is {_why_ineligible(snapshot, pnn)}" for pnn in ineligible + absent)
    if not obstacles:
        return codes.ADDRESS_NOT_TAKEN()
    # A node whose drain has not ended counts as in maintenance, so no other finding says how to use it.
    causes += (
        codes.NODE_DISABLED(node=pnn)
        for pnn in ineligible
        if snapshot.flags(pnn) == NodeFlag.PERMANENTLY_DISABLED
    )
    return codes.NO_NODE_ELIGIBLE(obstacles="; ".join(obstacles), because=next(iter(causes), None))


def _interface_fault(snapshot: Snapshot, pnn: int, name: str) -> Condition:
    """What is wrong with an interface: the node's own report if there is one, else that it has no link."""
    reports = (each for each in snapshot.reported(pnn, TROUBLE, *_INTERFACE_FAULTS) if each.subject == name)
    return next(reports, codes.INTERFACE_DOWN(interface=name, nodes=""))


def _why_ineligible(snapshot: Snapshot, pnn: int) -> str:
    """Why a node may serve no public address, as one word; "" if it may."""
    words = (word for flag, (_code, word) in _FLAG_CODES.items() if snapshot.flags(pnn) & flag)
    return next(words, "suspended" if snapshot.reported(pnn, SUSPENDED) else "")


@check(Snapshot, Scope.STATUS)
def _check_suspended(snapshot: Snapshot) -> Iterator[Finding]:
    """Nodes that are suspended while others serve, or while an ordinary recovery takes them back."""
    if _is_interrupted(snapshot) and not _is_ordinary_recovery(snapshot):
        return
    for pnn in snapshot.active:
        for why in _suspensions(snapshot, pnn):
            since_us = snapshot.since_us(pnn, SUSPENDED)
            yield finding(codes.NODE_SUSPENDED(node=pnn, because=why), node=pnn, since_us=since_us)


@check(Snapshot, Scope.STATUS)
def _check_node_flags(snapshot: Snapshot) -> Iterator[Finding]:
    """Nodes that are disconnected, banned, stopped, disabled or unhealthy."""
    for node in snapshot.nodes:
        pnn = node.pnn
        if planned := snapshot.maintenance.get(pnn):
            drain = codes.DRAINED(by=planned.by, note=planned.reason)
            yield finding(
                codes.NODE_IN_MAINTENANCE(node=pnn, because=drain), node=pnn, since_us=planned.wall_us
            )
        elif flag := next((each for each in _FLAG_CODES if node.flags & each), None):
            condition = _FLAG_CODES[flag][0](node=pnn, because=snapshot.reason(pnn, flag))
            yield finding(condition, node=pnn, since_us=snapshot.since_us(pnn, FLAGS, flag))


@check(Snapshot, Scope.STATUS)
def _check_planned_moves(snapshot: Snapshot) -> Iterator[Finding]:
    """Drains that wait for clients, and clients that are forwarded. These are notes."""
    for pnn, record in snapshot.maintenance.items():
        is_disabled = snapshot.flags(pnn) & NodeFlag.PERMANENTLY_DISABLED
        if record.terms and is_disabled and pnn in snapshot.active:
            deadline = datetime.fromtimestamp(record.terms.deadline_us // 10**6, UTC)
            then = "gives up" if record.terms.gives_up else "cuts off the clients that are left"
            yield finding(codes.DRAIN_WAITS(node=pnn, deadline=f"{deadline:%F %T} UTC", then=then), node=pnn)
    for (pnn, address), count in sorted(snapshot.forwarded.items()):
        note = codes.CLIENTS_FORWARDED(node=pnn, address=address, clients=_format_count(count, "SMB client"))
        yield finding(note, node=pnn, address=address)


@check(Snapshot, Scope.STATUS)
def _check_links(snapshot: Snapshot) -> Iterator[Finding]:
    """Two nodes do not reach each other, although a third one reaches both."""
    addresses = {node.pnn: node.address.host for node in snapshot.nodes}
    down = {
        (min(pnn, other), max(pnn, other))
        for pnn, links in snapshot.links.items()
        for other, is_up in links.items()
        if not is_up and other in addresses and not snapshot.maintenance.keys() & {pnn, other}
    }
    for one, other in sorted(down):
        if thirds := [pnn for pnn, links in snapshot.links.items() if links.get(one) and links.get(other)]:
            mtu = (each for pnn in (one, other) for each in snapshot.reported(pnn, TROUBLE, codes.WRONG_MTU))
            link = codes.LINK_DOWN(one=one, other=other, third=min(thirds), because=next(mtu, None))
            yield finding(link.with_facts(one_address=addresses[one], other_address=addresses[other]))


@check(Snapshot, Scope.STATUS)
def _check_databases(snapshot: Snapshot) -> Iterator[Finding]:
    """Persistent databases that cannot be used."""
    for name, why in snapshot.damaged.items():
        yield finding(codes.DATABASE_DAMAGED(database=name, node=snapshot.pnn, why=why), node=snapshot.pnn)


@check(Snapshot, Scope.STATUS)
def _check_files(snapshot: Snapshot) -> Iterator[Finding]:
    """Nodes whose cluster.yaml is not that of most nodes."""
    digests = list(snapshot.files.values())
    if len(set(digests)) > 1:
        usual = max(sorted(snapshot.files), key=lambda pnn: digests.count(snapshot.files[pnn]))
        peers = [pnn for pnn, each in sorted(snapshot.files.items()) if each != snapshot.files[usual]]
        yield finding(codes.CLUSTER_FILES_DIFFER(peers=peers, other=usual))


@check(Snapshot, Scope.STATUS)
def _check_clocks(snapshot: Snapshot) -> Iterator[Finding]:
    """Nodes whose clock is not that of most nodes. The asked node may be one of them."""
    clocks_s = snapshot.clocks_s
    if not clocks_s or max(clocks_s.values()) - min(clocks_s.values()) <= CLOCK_WRONG_S:
        return

    def count_agreeing(pnn: int) -> int:
        return sum(abs(each - clocks_s[pnn]) <= CLOCK_WRONG_S for each in clocks_s.values())

    usual = max(sorted(clocks_s), key=count_agreeing)
    for pnn, clock_s in sorted(clocks_s.items()):
        ahead_s = clock_s - clocks_s[usual]
        if abs(ahead_s) > CLOCK_WRONG_S:
            skew = codes.CLOCK_SKEW(
                host=f"node {pnn}",
                seconds=f"{abs(ahead_s):.0f}",
                direction="ahead of" if ahead_s > 0 else "behind",
                reference=f"node {usual}",
            )
            yield finding(skew, node=pnn)


@check(Snapshot, Scope.STATUS)
def _check_node_warnings(snapshot: Snapshot) -> Iterator[Finding]:
    """Problems that nodes report although they serve. The same report of several nodes is one finding."""
    # `_check_outage` names what the leader waits for.
    named = [each.condition.root for each in _check_outage(snapshot)]
    by_condition: dict[Condition, list[Reason]] = {}
    for each in snapshot.reasons:
        if each.kind == TROUBLE and _is_relevant(snapshot, each.pnn, condition := condition_of(each)):
            by_condition.setdefault(condition, []).append(each)
    for condition, reasons in by_condition.items():
        is_named = condition.code in (*_DELETIONS, *_RECOVERY_WAITS) and condition in named
        if condition.code in DATA_WAITS or is_named:
            continue
        pnns = tuple(sorted({each.pnn for each in reasons}))
        found = finding(
            condition,
            text=f"{format_nodes(pnns)}: {condition}",
            node=pnns[0] if len(pnns) == 1 else None,
            since_us=min(each.wall_us for each in reasons),
            reporters=pnns,
            is_partial=True,
        )
        if condition.code in codes.NOTES:
            yield found
            continue
        has_clients = any(not snapshot.flags(pnn) or pnn in snapshot.addresses.values() for pnn in pnns)
        is_error = found.level is Level.ERROR and has_clients
        yield found if is_error else replace(found, level=Level.WARNING, cause=Cause.TROUBLE)


@check(Snapshot, Scope.STATUS)
def _check_nfs_grace(snapshot: Snapshot) -> Iterator[Finding]:
    """A grace period of the asked node's NFS server."""
    if snapshot.nfs_grace:
        yield finding(codes.NFS_GRACE_PERIOD(reason=snapshot.nfs_grace))


@check(Snapshot, Scope.STATUS)
def _check_risks(snapshot: Snapshot) -> Iterator[Finding]:
    """What the surveys of the active nodes have found."""
    by_condition: dict[Condition, list[int]] = {}
    for pnn in snapshot.active:
        for each in snapshot.risks.get(pnn, ()):
            by_condition.setdefault(each, []).append(pnn)
    for condition, pnns in by_condition.items():
        text, node = f"{format_nodes(pnns)}: {condition}", pnns[0] if len(pnns) == 1 else None
        yield finding(condition, text=text, node=node, reporters=tuple(pnns), is_partial=True)


def _is_relevant(snapshot: Snapshot, pnn: int, condition: Condition) -> bool:
    """Work on a node causes warnings there. An inactive node runs no checks, so their reports are old."""
    if pnn in snapshot.maintenance:
        return condition.code in (codes.DATABASE_COPIES_KEPT, codes.DAMAGED_COPIES_KEPT)
    is_from_script = condition.origin or condition.fact("script")
    return not (snapshot.flags(pnn) & NodeFlag.INACTIVE and is_from_script)


CAUSES: Final = checks_of(Snapshot, Scope.STATUS)


def _format_count(number: int, what: str) -> str:
    plural = f"{what}es" if what.endswith("s") else f"{what}s"
    return f"{number} {what if number == 1 else plural}"

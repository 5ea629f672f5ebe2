# SPDX-License-Identifier: GPL-3.0-or-later
"""Decides whether a cluster serves, and what an administrator has to do, from what its nodes report.

The verdict is the health status: a list of findings, each one problem. `evaluate` is a pure function of the
facts that `snapshot` collects. The CLI, the metrics and the web UI only show the findings.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from ctdbpy.admin.checks.findings import Cause, Finding, Level, format_nodes
from ctdbpy.admin.checks.registry import Scope, check, checks_of, run_checks
from ctdbpy.admin.health.wording import reword
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.fences import WAITS_FOR_FENCING
from ctdbpy.wire.maintenance import Maintenance
from ctdbpy.wire.mtu import WRONG_MTU
from ctdbpy.wire.script_reports import CLIENTS_CANNOT_WORK, HANGS, REPAIR, WAITING_FOR
from ctdbpy.wire.structures import Iface, NodeEntry, Reason

#: Kinds of reasons that do not belong to a node flag.
SUSPENDED: Final = "suspended"
TROUBLE: Final = "trouble"
#: Part of the leader's text if recoveries keep failing.
FAILING: Final = "recoveries fail"
#: Part of a node's text if it cannot lead for lack of the lock.
NO_LOCK: Final = "cannot take cluster lock"
#: Part of a node's text if it cannot take the lock, if that is slow, or if it lies on a local disk.
_LOCK_IS_UNUSABLE: Final = rf"{NO_LOCK}|cluster lock .*does not answer|not serve: cluster lock"
#: Part of such a text if the nodes serve without the lock.
_LOCK_IS_OPTIONAL: Final = "not needed to serve"
#: Part of the leader's text while it waits for a node that may have newer persistent databases.
STALE: Final = "databases may be stale"
#: Matches the leader's text while it waits until a lost node is fenced.
_FENCING: Final = WAITS_FOR_FENCING.format(pnn=r"(\d+)")
#: A node's report if it keeps addresses that no client can reach.
_NO_LINK: Final = "none of its public addresses has a link"
#: Part of a remote node's text if it reaches no node of the main site.
CUT_OFF: Final = "cut off from the main site"
#: Matches a node's text if it is on the losing side of a partition.
_OUTNUMBERED: Final = (
    rf"{CUT_OFF}|nodes (is|are) up, \d+ (is|are) needed|cannot be reached holds the cluster lock"
)
#: Why a node is unhealthy until its first check.
STARTED: Final = "the node has just started"
_KEPT_COPIES: Final = "replaced copies are kept"
#: Matches the beginning of an event script's report.
_SCRIPT: Final = r"\d\d\.[^:]*: "
#: Matches the report of a check that waits for something that clients need, too.
_CLIENTS_WAIT: Final = rf"{HANGS}, {WAITING_FOR}(the (share|export|iSCSI) directory|smbd|the NFS server)"


@dataclass(frozen=True, slots=True)
class Snapshot:
    """What one node knows about its cluster.

    nodes: All nodes but deleted ones. reasons: Those that are valid now. events: Past events, oldest first.
    is_recovering: A recovery has been under way for longer than one takes in a healthy cluster.
    addresses: By public address, the node that serves it, or None.
    interfaces: By address without a node, then by pnn: the interfaces that may carry it.
    damaged: By name, what is wrong with persistent databases of this node (`pnn`).
    links: By pnn, for nodes that were asked: by pnn of each other node, whether it is connected.
    maintenance: By pnn, for nodes that are out of service as planned.
    dead_interface: The interface of this node's private address, if it has no link.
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

    def flags(self, pnn: int) -> NodeFlag:
        return next((NodeFlag(node.flags) for node in self.nodes if node.pnn == pnn), NodeFlag(0))

    def reason(self, pnn: int, flag: NodeFlag) -> str:
        """Why a node has a flag, "" if no reason is known."""
        return next(
            (
                each.text
                for each in self.reasons
                if (each.pnn, each.flags) == (pnn, flag) and each.kind not in (SUSPENDED, TROUBLE)
            ),
            "",
        )

    def since_us(self, pnn: int, kind: str, flag: int = 0) -> int | None:
        """When a node's oldest reason of this kind began. With `flag`, only its reason counts."""
        reasons = (each for each in self.reasons if (each.pnn, each.kind) == (pnn, kind))
        return min((each.wall_us for each in reasons if flag in (0, each.flags)), default=None)

    def said(self, pnn: int, kind: str) -> list[str]:
        """A node's own reports of this kind that do not belong to a flag."""
        return [each.text for each in self.reasons if (each.pnn, each.kind) == (pnn, kind)]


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
        return f"{self.level.name}: {self.findings[0].text if self.level else self.summary}"


def evaluate(sight: Snapshot) -> HealthVerdict:
    """Look for all known problems. The worst come first, and causes before their consequences."""
    findings = sorted(run_checks(sight, Scope.STATUS), key=lambda finding: -finding.level)
    is_cut_off = any(each.cause is Cause.NO_SERVICE and each.node is not None for each in findings)
    return HealthVerdict(
        tuple(replace(each, text=reword(each.text)) for each in findings),
        _summary(sight),
        is_cut_off,
        {node.pnn: _service(sight, node, findings, is_cut_off) for node in sight.nodes},
    )


def _service(snapshot: Snapshot, node: NodeEntry, findings: list[Finding], is_cut_off: bool) -> str:
    """The verdict on one node. ERROR: it cannot serve clients, although it should."""
    if node.pnn in snapshot.maintenance:
        return "MAINTENANCE"
    is_suspended = bool(snapshot.said(node.pnn, SUSPENDED))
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
    active = [node for node in snapshot.nodes if not node.flags & NodeFlag.INACTIVE]
    suspended = {node.pnn: snapshot.said(node.pnn, SUSPENDED) for node in active}
    if active and not (snapshot.is_recovering or all(suspended.values())):
        return
    reasons = [why for found in suspended.values() for why in found]
    warnings = [text for node in active for text in snapshot.said(node.pnn, TROUBLE)]
    # The asked node's own lock comes first.
    lock_errors = [
        text
        for text in sorted(warnings, key=lambda text: text not in snapshot.said(snapshot.pnn, TROUBLE))
        if re.search(_LOCK_IS_UNUSABLE, text) and _LOCK_IS_OPTIONAL not in text
    ]
    if fencing := [text for text in warnings if re.match(_FENCING, text)]:
        reasons, suspended = fencing, {}
    elif stale := [text for text in warnings if STALE in text]:
        reasons, suspended = stale, {}
    elif not active:
        reasons = ["all nodes that can be reached are stopped or banned"]
    elif lock_errors and (
        snapshot.leader is None or not (reasons or any(FAILING in text for text in warnings))
    ):
        # A suspension names what began the outage. The lock is why it lasts.
        suspended, reasons = (
            {},
            [f"no node leads: {lock_errors[0].removeprefix('this node does not serve: ')}"],
        )
    elif not reasons:
        failed = [event.text for event in snapshot.events if event.kind in ("recovery", "blame")]
        # The leader's reason comes last, because the last one is shown: it is the most precise.
        failed += [text for text in warnings if FAILING in text]
        up = sum(not _is_disconnected(node) for node in snapshot.nodes)
        if 2 * up <= len(snapshot.nodes) and snapshot.leader is None:
            reasons = [
                f"{up} of {len(snapshot.nodes)} nodes {'is' if up == 1 else 'are'} up, and no node leads"
            ]
        elif failed:
            reasons = [f"the recovery does not succeed: {failed[-1]}"]
        elif snapshot.leader is not None:
            reasons = [f"leader {snapshot.leader} has not finished the recovery"]
        else:
            reasons = ["no node leads"]
    # If the asked node itself is suspended, its own reason is the most precise.
    why = (suspended.get(snapshot.pnn) or reasons)[0]
    if active and (mtu_report := _wrong_mtu(snapshot, snapshot.pnn)) and snapshot.leader is None:
        why = mtu_report
    yield _outage_finding(snapshot, why)


def _outage_finding(snapshot: Snapshot, why: str) -> Finding:
    """A node that is cut off speaks only for itself, so its finding has its number."""
    pnn, since_us = snapshot.pnn, snapshot.since_us(snapshot.pnn, SUSPENDED)
    unreached = [node.pnn for node in snapshot.nodes if _is_disconnected(node)]
    repair = _repair(snapshot, why)
    if not (unreached and _is_cut_off(snapshot, why)):
        where = f", as far as node {pnn} can see" if unreached else ""
        return Finding(
            Level.ERROR, Cause.NO_SERVICE, f"no node serves{where}: {why}", repair, since_us=since_us
        )
    if snapshot.dead_interface:
        why = f"its private interface {snapshot.dead_interface} has no link; {why}"
        repair = f"check the cable and the switch port of {snapshot.dead_interface} on node {pnn}"
    others = f"{format_nodes(unreached)} {'does' if len(unreached) == 1 else 'do'}"
    what = (
        "no node serves here"
        if CUT_OFF in why
        else f"node {pnn} does not serve, and cannot tell whether {others}"
    )
    return Finding(Level.ERROR, Cause.NO_SERVICE, f"{what}: {why}", repair, node=pnn, since_us=since_us)


def _is_cut_off(snapshot: Snapshot, why: str) -> bool:
    """True if the nodes that the asked one does not reach may serve without it."""
    reached = [node.pnn for node in snapshot.nodes if not _is_disconnected(node)]
    if re.search(_OUTNUMBERED, why):
        return True
    if snapshot.leader in reached:
        return False
    serving = [
        pnn
        for pnn in reached
        if not (snapshot.flags(pnn) & NodeFlag.INACTIVE or snapshot.said(pnn, SUSPENDED))
    ]
    # If only the link to the leader is down, a third node still serves.
    return 2 * len(reached) <= len(snapshot.nodes) or (bool(serving) and snapshot.pnn not in serving)


def _wrong_mtu(snapshot: Snapshot, pnn: int) -> str:
    """A node's report of lost large packets, "" if it has none."""
    return next((text for text in snapshot.said(pnn, TROUBLE) if WRONG_MTU in text), "")


@check(Snapshot, Scope.STATUS)
def _check_shared_fault(snapshot: Snapshot) -> Iterator[Finding]:
    """No node can serve well. The public addresses then stay, because no node is better."""
    holders = sorted({pnn for pnn in snapshot.addresses.values() if pnn is not None})
    checked = [
        node.pnn for node in snapshot.nodes if snapshot.reason(node.pnn, NodeFlag.UNHEALTHY) != STARTED
    ]
    # Without public addresses, clients connect to the nodes' own.
    in_use = holders if snapshot.addresses else checked
    unhealthy = [pnn for pnn in in_use if snapshot.flags(pnn) == NodeFlag.UNHEALTHY]
    if holders and all(_NO_LINK in snapshot.said(pnn, TROUBLE) for pnn in holders):
        text = "no public address has a link; they stay where they are"
        yield Finding(Level.ERROR, Cause.NO_SERVICE, text, "check the switch of the public network")
    elif unhealthy and all(node.flags for node in snapshot.nodes):
        why = snapshot.reason(unhealthy[0], NodeFlag.UNHEALTHY)
        text = "no node is healthy" + (", so the public addresses stay where they are" if holders else "")
        text += f": {why}" if why else ""
        repair = "repair what the nodes share; 'ctdbctl script status' shows more"
        yield Finding(Level.ERROR, Cause.NO_HEALTHY_NODE, text, _hint(why) or repair)


@check(Snapshot, Scope.STATUS)
def _check_addresses(snapshot: Snapshot) -> Iterator[Finding]:
    """Public addresses that no node serves although nodes are in service. One finding for each cause."""
    if any(_check_outage(snapshot)):
        return
    by_cause: dict[tuple[str, str], list[str]] = {}
    for address, pnn in snapshot.addresses.items():
        if pnn is None:
            by_cause.setdefault(why_unserved(snapshot, address), []).append(address)
    is_partial = any(pnn is not None for pnn in snapshot.addresses.values())
    for (why, repair), unserved in by_cause.items():
        named = unserved[0] if len(unserved) == 1 else f"{unserved[0]} and {len(unserved) - 1} more"
        verb = "is" if len(unserved) == 1 else "are"
        text = f"{named} {verb} served by no node: {why}"
        yield Finding(
            Level.ERROR, Cause.ADDRESS_UNSERVED, text, repair, address=unserved[0], is_partial=is_partial
        )


def why_unserved(sight: Snapshot, address: str) -> tuple[str, str]:
    """What keeps each node from serving an address, and how to repair that."""
    #: By interface name and problem, the nodes concerned. So each problem is named once.
    interfaces: dict[tuple[str, str], list[int]] = {}
    reasons: list[str] = []
    for pnn, known in sorted(sight.interfaces.get(address, {}).items()):
        if state := _why_ineligible(sight, pnn):
            reasons.append(f"node {pnn} is {state}")
        elif all(not each.link_state for each in known):
            for each in known:
                interfaces.setdefault((each.name, _interface_problem(sight, pnn, each.name)), []).append(pnn)
    reasons = [
        f"interface {name} of {format_nodes(pnns)} {what}" for (name, what), pnns in interfaces.items()
    ] + reasons
    reasons += [
        f"node {node.pnn} is {_why_ineligible(sight, node.pnn)}"
        for node in sight.nodes
        if _is_disconnected(node)
    ]
    if not reasons:
        return "it is being moved, or the nodes that could take it refuse it", "see the log of the leader"
    return "; ".join(reasons), _repair(sight, reasons[0])


def _interface_problem(snapshot: Snapshot, pnn: int, name: str) -> str:
    """What is wrong with an interface: the node's own report if there is one, else that it has no link."""
    prefix = f"interface {name} "
    reports = (text for text in snapshot.said(pnn, TROUBLE) if text.startswith(prefix))
    return next(reports, f"{prefix}has no link").removeprefix(prefix)


def _is_disconnected(node: NodeEntry) -> bool:
    return bool(node.flags & NodeFlag.DISCONNECTED)


@check(Snapshot, Scope.STATUS)
def _check_suspended(snapshot: Snapshot) -> Iterator[Finding]:
    """Nodes that are suspended while others serve."""
    active = [node for node in snapshot.nodes if not node.flags & NodeFlag.INACTIVE]
    suspended = [(node.pnn, why) for node in active for why in snapshot.said(node.pnn, SUSPENDED)]
    if len(suspended) < len(active) and not snapshot.is_recovering:
        for pnn, why in suspended:
            text = f"node {pnn} is suspended: {why}"
            repair, since_us = _repair(snapshot, why), snapshot.since_us(pnn, SUSPENDED)
            yield Finding(Level.WARNING, Cause.NODE_SUSPENDED, text, repair, node=pnn, since_us=since_us)


@check(Snapshot, Scope.STATUS)
def _check_node_flags(snapshot: Snapshot) -> Iterator[Finding]:
    """Nodes that are disconnected, banned, stopped, disabled or unhealthy."""
    for node in snapshot.nodes:
        if planned := snapshot.maintenance.get(node.pnn):
            text = f"node {node.pnn} is in {planned.text}"
            yield Finding(Level.OK, Cause.MAINTENANCE, text, node=node.pnn, since_us=planned.wall_us)
            continue
        for flag, (what, repair) in _FLAG_TEXTS.items():
            if node.flags & flag:
                # Many reasons begin with the flag's own text. Do not repeat it.
                why = snapshot.reason(node.pnn, flag).removeprefix(f"{what.removeprefix('is ')}: ")
                text = f"node {node.pnn} {what}" + (f": {why}" if why else "")
                repair = _hint(why) or repair.format(pnn=node.pnn)
                cause = Cause(f"node_{str(flag.name).removeprefix('PERMANENTLY_').lower()}")
                since_us = snapshot.since_us(node.pnn, "flags", flag)
                yield Finding(Level.WARNING, cause, text, repair, node=node.pnn, since_us=since_us)
                # Lower flags in the table are consequences of this one.
                break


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
        if common_peers := [
            pnn for pnn, links in snapshot.links.items() if links.get(one) and links.get(other)
        ]:
            third = min(common_peers)
            text = f"the link between node {one} and node {other} is down, but node {third} reaches both"
            between = f"{addresses[one]} and {addresses[other]}"
            repair = f"look for a firewall rule, a route or a switch that drops packets between {between}"
            repair = _hint(_wrong_mtu(snapshot, one) or _wrong_mtu(snapshot, other)) or repair
            yield Finding(Level.WARNING, Cause.TROUBLE, text, repair)


@check(Snapshot, Scope.STATUS)
def _check_databases(snapshot: Snapshot) -> Iterator[Finding]:
    """Persistent databases that cannot be used."""
    for name, why in snapshot.damaged.items():
        text = f"database '{name}' of node {snapshot.pnn} is damaged: {why}"
        repair = "start a node that has a good copy, or restore a backup: 'ctdbctl db restore FILE'"
        yield Finding(Level.WARNING, Cause.DATABASE_DAMAGED, text, repair, node=snapshot.pnn)


@check(Snapshot, Scope.STATUS)
def _check_node_warnings(snapshot: Snapshot) -> Iterator[Finding]:
    """Problems that nodes report although they serve. The same report of several nodes is one finding."""
    by_text: dict[str, list[Reason]] = {}
    outage = "".join(each.text for each in _check_outage(snapshot))
    for each in snapshot.reasons:
        if each.kind != TROUBLE or not _is_relevant(snapshot, each):
            continue
        # `_check_outage` reports the wait for newer databases, and for fencing.
        if STALE not in each.text and not (re.match(_FENCING, each.text) and each.text in outage):
            by_text.setdefault(each.text, []).append(each)
    for report, reasons in by_text.items():
        pnns = tuple(sorted({each.pnn for each in reasons}))
        text, _, repair = report.partition(REPAIR)
        level, cause = Level.WARNING, Cause.TROUBLE
        is_error = re.match(rf"{_SCRIPT}({CLIENTS_CANNOT_WORK}|{_CLIENTS_WAIT})", text)
        if is_error and any(not snapshot.flags(pnn) or pnn in snapshot.addresses.values() for pnn in pnns):
            level, cause = Level.ERROR, _script_cause(text)
        yield Finding(
            level,
            cause,
            f"{format_nodes(pnns)}: {re.sub(f'^{_SCRIPT}{CLIENTS_CANNOT_WORK}', '', text)}",
            repair or _hint(text),
            node=pnns[0] if len(pnns) == 1 else None,
            since_us=min(each.wall_us for each in reasons),
            reporters=pnns,
            is_partial=True,
        )


def _is_relevant(snapshot: Snapshot, report: Reason) -> bool:
    """Work on a node causes warnings there. An inactive node runs no checks, so their reports are old."""
    if report.pnn in snapshot.maintenance:
        return _KEPT_COPIES in report.text
    return not (snapshot.flags(report.pnn) & NodeFlag.INACTIVE and re.match(_SCRIPT, report.text))


def _script_cause(report: str) -> Cause:
    if report.startswith(("46.update-keytabs", "49.winbind")):
        return Cause.DOMAIN
    return Cause.STORAGE if re.search("directory|file system", report) else Cause.SCRIPT


CAUSES: Final = checks_of(Snapshot, Scope.STATUS)


#: By flag, most serious first: the node's state, and what to do if the reason gives no better hint.
_FLAG_TEXTS: Final = {
    NodeFlag.DISCONNECTED: (
        "cannot be reached",
        "check that ctdbpyd runs there; 'ctdbctl config check' tests the network between the nodes",
    ),
    NodeFlag.BANNED: (
        "is banned",
        "repair what the reason names; the ban ends by itself, or with 'ctdbctl node unban {pnn}'",
    ),
    NodeFlag.STOPPED: ("is stopped", "run 'ctdbctl node resume {pnn}' to bring it back"),
    NodeFlag.PERMANENTLY_DISABLED: (
        "is disabled",
        "run 'ctdbctl node enable {pnn}' to let it serve public addresses again",
    ),
    NodeFlag.UNHEALTHY: (
        "is unhealthy",
        "repair the service that the reason names; 'ctdbctl script status' on node {pnn} shows more",
    ),
}

_CHECK_THE_LOCK: Final = "check the lock's file system or service"

#: Patterns in the texts of reasons, and how to repair what they name.
_HINTS: Final = (
    (r"of \d+ nodes (is|are) up", "start ctdbpyd on the other nodes, or repair their network"),
    (
        r"cannot be reached holds the cluster lock",
        "repair the private network; that node may still serve, and if it does not, power it off",
    ),
    (
        STALE,
        "start ctdbpyd there; to continue without its last changes, run 'ctdbctl db accept-stale'",
    ),
    (
        _KEPT_COPIES,
        "'ctdbctl db kept' lists the files; restore or repeat what is missing, then run 'ctdbctl db dismiss'",
    ),
    (
        WRONG_MTU,
        "set one MTU on the private interfaces of these nodes, and no smaller one on their switch ports",
    ),
    (
        CUT_OFF,
        "repair the WAN link; if the main site is lost for good, see 'ctdbctl cluster promote --help'",
    ),
    (
        r"what nodes need to serve",
        "make nodes and quorum the same in all files, start or delete the node, then 'ctdbctl node reload'",
    ),
    (
        r"CephFS is mounted, but has no session",
        "on the host with that address, 'umount -l' and 'mount' CephFS, and restart NFS-Ganesha",
    ),
    (
        r"could not be fenced|a fence device of",
        "repair the device ('ctdbctl fence status'); 'ctdbctl fence test NODE' checks it again",
    ),
    (
        rf"{WAITING_FOR}the .*directory",
        "the file system does not answer: check its servers and their network",
    ),
    (HANGS, "see the log of that node, which gets the script's stack when the event times out"),
    (
        r"file system is read-only",
        "see the kernel's log for the reason, repair it, and mount it writable again",
    ),
    (r"reaches neither other nodes nor clients", "check the cables, NICs and switches of that node"),
    (
        r"cluster lock.*(mount the cluster file system|lies on a disk of this host)",
        "mount the cluster file system on that node",
    ),
    (
        r"cluster lock.*(no answer within|has not answered for)",
        f"{_CHECK_THE_LOCK}; if it is only slow, raise 'cluster lock timeout'",
    ),
    (r"cluster lock.*daemon has been stalled", "see in that node's log what has stalled its daemon"),
    (
        r"cluster lock.*(is free|take it as well|holds it|the same on all nodes|names none)",
        "make the cluster lock one file for all nodes; 'ctdbctl config check' compares them",
    ),
    (r"cluster lock", _CHECK_THE_LOCK),
    (r"' is not mounted", "mount that file system; the node then returns by itself"),
    (r"UDP port \d+ is blocked", "open that UDP port between the private addresses of the nodes"),
    (
        r" 4379|blocked",
        "start ctdbpyd there; if it runs, 'ctdbctl config check' on both nodes names a firewall's rule",
    ),
    (r"interface \S+ .*has no link", "check its cable and switch"),
    (
        r"interface \S+ .*does not exist",
        "correct the interface in the public addresses, then 'ctdbctl ip reload'",
    ),
    (r"link broke|flap", "check the cable, NIC, switch port and duplex setting of its private network"),
    (
        r"[Nn]o space left|disk is full|is used to \d+ %|file system .*is (at \d|(nearly )?full)",
        "free some space on that file system",
    ),
    (r"has crashed; restarts", "see the log of that service; this warning ends by itself"),
    (r"has just started", "wait for its first 'monitor' event; if that takes long, see its log"),
    (r"another machine", "take the address off that machine, or out of the public addresses"),
)


def _hint(why: str) -> str:
    if fencing := re.match(_FENCING, why):
        return (
            f"repair the fence device if it fails; or make sure that node {fencing[1]} is off, then run "
            f"'ctdbctl node confirm-off {fencing[1]}'"
        )
    return next((repair for pattern, repair in _HINTS if re.search(pattern, why)), "")


def _repair(snapshot: Snapshot, why: str) -> str:
    disconnected = [node.pnn for node in snapshot.nodes if _is_disconnected(node)]
    repair = _hint(why)
    if disconnected and repair == _HINTS[0][1]:
        others = format_nodes(disconnected)
        return f"check the private network of node {snapshot.pnn}; if it works, start ctdbpyd on {others}"
    return repair or "see 'ctdbctl why' and the log of the leader"


def _why_ineligible(snapshot: Snapshot, pnn: int) -> str:
    """Why a node may serve no public address, as one word; "" if it may."""
    flags = snapshot.flags(pnn)
    for flag, words in _FLAG_TEXTS.items():
        if flags & flag:
            return "not reachable" if flag is NodeFlag.DISCONNECTED else words[0].removeprefix("is ")
    return "suspended" if snapshot.said(pnn, SUSPENDED) else ""


def _format_count(number: int, what: str) -> str:
    plural = f"{what}es" if what.endswith("s") else f"{what}s"
    return f"{number} {what if number == 1 else plural}"

# SPDX-License-Identifier: GPL-3.0-or-later
"""Predicts what clients lose if nodes are disabled, stopped or shut down.

`collect` asks the nodes, `after` applies the action to their answers, and `dangers` compares the two states.
A node that does not answer is not counted on.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from ctdbpy.client.addresses import parse_address
from ctdbpy.client.connection import Connection, answer_of
from ctdbpy.client.names import node_sites, node_texts
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.quorum import arbiter_views, profiles_of
from ctdbpy.conditions import codes
from ctdbpy.core.quorum import ARBITER, Quorum, QuorumConfig, QuorumRule, parse_quorum_config
from ctdbpy.diagnosis.checks.findings import format_nodes
from ctdbpy.diagnosis.health.reasons import condition_of
from ctdbpy.wire.constants import UNKNOWN_PNN, Capability, ControlFlag, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import ReasonReport
from ctdbpy.wire.profiles import Profile, is_free

#: The flag that each action leaves. A stopped or banned node still counts for the majority.
ACTIONS: Final = {
    "disable": NodeFlag.PERMANENTLY_DISABLED,
    "stop": NodeFlag.STOPPED,
    "shutdown": NodeFlag.DISCONNECTED,
}
#: A node reports one of these if its last check of the lock has failed.
_LOCK_FAILS: Final = (codes.LOCK_FAILING, codes.LOCK_TIMEOUT, codes.LOCK_UNMOUNTED)
#: A node that reports one of these can still be healthy.
_NOT_SERVED: Final = (codes.SHARE_CLOSED, codes.SHARE_READ_ONLY, codes.LUN_NOT_SERVED)
_TO_AWAITING_NODE: Final = (
    "would go to a node that has not reached a domain controller since its start; they would wait for one, "
    "and NFS clients can lose their locks"
)
_TIMEOUT_S: Final = 2.0
_ADDRESSES_SHOWN: Final = 5


@dataclass(frozen=True, slots=True)
class NodeFacts:
    """What a node can do. `held` are the public addresses that it has, `available` those it could serve."""

    flags: int = 0
    capabilities: int = Capability.DEFAULT
    held: frozenset[str] = frozenset()
    available: frozenset[str] = frozenset()
    remote_site: str = ""
    lock_fault: str = ""
    data_status: str = ""
    #: It has the arbiter's vote, or can expect it.
    has_arbiter: bool = False
    #: Its reports of shares, exports and LUNs that lack their storage.
    not_served: frozenset[str] = frozenset()
    #: See `Profile.awaits_domain`.
    awaits_domain: bool = False
    #: See `Profile.falls_back_to_lock`.
    falls_back_to_lock: bool = False


@dataclass(frozen=True, slots=True)
class ClusterFacts:
    """The nodes by pnn, as the asked node sees them."""

    nodes: Mapping[int, NodeFacts]
    quorum: QuorumConfig | None
    has_leader: bool = True


def collect(connection: Connection) -> ClusterFacts:
    """Raises ClientError."""
    entries = [each for each in Cluster(connection).nodes() if not each.flags & NodeFlag.DELETED]
    profiles, sites, remote = (
        profiles_of(connection),
        node_sites(connection),
        node_texts(connection, "remote"),
    )
    roles = connection.ask_each(Control.GET_CAPABILITIES, nodes=connected(entries), timeout_s=_TIMEOUT_S)
    known = connection.ask_each(Control.GET_PUBLIC_IPS, nodes=roles, timeout_s=_TIMEOUT_S)
    quorum = quorum_of(connection.pnn, profiles)
    report = connection.try_ask(Control.GET_REASONS, UNKNOWN_PNN) or ReasonReport()
    leader = connection.try_ask(Control.GET_LEADER)
    is_pinned = leader in known and connection.ask(Control.GET_TUNABLE, "NoIPTakeover", destnode=leader)
    arbiters, nodes = arbiter_views(profiles), {}
    for entry in entries:
        pnn, site = entry.pnn, sites[entry.pnn] if entry.pnn in remote else ""
        if pnn not in known:
            nodes[pnn] = NodeFacts(NodeFlag.DISCONNECTED, remote_site=site)
            continue
        profile = profiles.get(pnn, Profile(pnn))
        nodes[pnn] = NodeFacts(
            flags=entry.flags,
            capabilities=roles[pnn],
            held=frozenset(ip.address.host for ip in known[pnn].ips if ip.pnn == pnn),
            available=frozenset() if is_pinned else _available(connection, pnn),
            remote_site=site,
            lock_fault="" if pnn == leader else _lock_fault(profile, report),
            data_status=profile.get("holding"),
            has_arbiter=pnn in arbiters and arbiters[pnn].status.can_vote,
            not_served=_not_served(pnn, report),
            awaits_domain=profile.awaits_domain,
            falls_back_to_lock=profile.falls_back_to_lock,
        )
    return ClusterFacts(nodes, quorum, leader != UNKNOWN_PNN)


def quorum_of(pnn: int, profiles: Mapping[int, Profile]) -> QuorumConfig | None:
    """The quorum that this node goes by. None if it reports none, as ctdbd."""
    return parse_quorum_config(profiles.get(pnn, Profile(pnn)).get("agreement"))


def describe_manager(connection: Connection, pnn: int) -> str:
    """Why a node cannot stay stopped, and what to do instead; "" if it can. Raises ClientError."""
    if not profiles_of(connection).get(pnn, Profile(pnn)).is_under_agent:
        return ""
    return (
        f"Pacemaker runs the daemon of node {pnn}, and restarts one that is stopped; "
        "put the host in standby instead, with 'crm node standby' or 'pcs node standby'"
    )


def _available(connection: Connection, pnn: int) -> frozenset[str]:
    flags = ControlFlag.PUBLIC_IP_ONLY_AVAILABLE
    reply = connection.control(Control.GET_PUBLIC_IPS, destnode=pnn, flags=flags)
    return frozenset(ip.address.host for ip in answer_of(Control.GET_PUBLIC_IPS, reply).ips)


def _lock_fault(profile: Profile, report: ReasonReport) -> str:
    """Why a node could not take the cluster lock, "" if nothing speaks against it."""
    if profile.lock_doubt or is_free(profile.lock):
        return profile.lock_doubt or "its cluster lock is not the leader's"
    found = (condition_of(each) for each in report.standing.entries if each.pnn == profile.pnn)
    return next((each.text for each in found if each.involves(*_LOCK_FAILS)), "")


def _not_served(pnn: int, report: ReasonReport) -> frozenset[str]:
    found = (condition_of(each) for each in report.standing.entries if each.pnn == pnn)
    return frozenset(each.text for each in found if each.involves(*_NOT_SERVED))


def after(facts: ClusterFacts, pnns: Collection[int], action: str, address: str = "") -> ClusterFacts:
    """The cluster after one of ACTIONS on these nodes or, with an `address`, after they give that up."""
    if action == "shutdown" and not address:
        facts = replace(facts, quorum=_quorum_after_shutdown(facts, pnns))
    for pnn in pnns:
        if address:
            facts = without_addresses(facts, pnn, {address})
        else:
            facts = _changed(facts, pnn, flags=facts.nodes[pnn].flags | ACTIONS[action], held=frozenset())
    return facts


def _quorum_after_shutdown(facts: ClusterFacts, pnns: Collection[int]) -> QuorumConfig | None:
    """The nodes may change to the cluster lock before a majority leaves (`core.membership.departures`)."""
    config, voters = facts.quorum, _connected_at_main_site(facts)
    if config is None or config.next_rule or config.is_met_by(voters.keys() - set(pnns)):
        return config
    # That change is a recovery, so it needs a majority of active nodes.
    active = [pnn for pnn, each in voters.items() if not each.flags & NodeFlag.INACTIVE]
    if config.is_met_by(active) and all(each.falls_back_to_lock for each in voters.values()):
        return replace(config, rule=QuorumRule(Quorum.LOCK, config.rule.members))
    return config


def _connected_at_main_site(facts: ClusterFacts) -> dict[int, NodeFacts]:
    return {
        pnn: each
        for pnn, each in facts.nodes.items()
        if not (each.remote_site or each.flags & NodeFlag.DISCONNECTED)
    }


def without_addresses(facts: ClusterFacts, pnn: int, addresses: set[str]) -> ClusterFacts:
    """The cluster if a node can no longer serve these addresses."""
    node = facts.nodes[pnn]
    return _changed(facts, pnn, held=node.held - addresses, available=node.available - addresses)


def without_leader_role(facts: ClusterFacts, pnn: int) -> ClusterFacts:
    """The cluster if a node may no longer be leader."""
    return _changed(facts, pnn, capabilities=facts.nodes[pnn].capabilities & ~Capability.RECMASTER)


def without_interface(connection: Connection, facts: ClusterFacts, pnn: int, interface: str) -> ClusterFacts:
    """The cluster if an interface of a node is down. Raises ClientError."""
    lost = set()
    for address in facts.nodes[pnn].held:
        info = connection.ask(Control.GET_PUBLIC_IP_INFO, parse_address(address), destnode=pnn)
        if {each.name for each in info.ifaces if each.link_state} == {interface}:
            lost.add(address)
    return without_addresses(facts, pnn, lost)


def _changed(facts: ClusterFacts, pnn: int, **changes: Any) -> ClusterFacts:
    return replace(facts, nodes={**facts.nodes, pnn: replace(facts.nodes[pnn], **changes)})


def dangers(now: ClusterFacts, then: ClusterFacts) -> list[tuple[str, str]]:
    """What clients lose by the change, as (cause, text). An outage hides the lesser losses."""
    if outage := next(_outages(then), None):
        cause, why = outage
        sites = sorted({each.remote_site for each in then.nodes.values()} - {""})
        where = f", also at site {', '.join(map(repr, sites))}" if sites else ""
        return [(cause, f"{'all service ends' if now.has_leader else 'no node can serve'}{where}: {why}")]
    if not now.has_leader:
        return [("no_leader", "the effect is unknown: the asked node has no leader; retry, or ask another")]
    return list(_losses(now, then))


def _outages(then: ClusterFacts) -> Iterator[tuple[str, str]]:
    """Reasons for which no node can serve."""
    # Imported here because it loads much of the core, which most commands do not need.
    from ctdbpy.core.records.rosters import nodes_to_wait_for, parse_data_status

    main = {pnn: each for pnn, each in then.nodes.items() if not each.remote_site}
    up = _connected_at_main_site(then)
    members = {pnn: each for pnn, each in up.items() if not each.flags & NodeFlag.INACTIVE}
    has_arbiter = any(each.has_arbiter for each in up.values())
    for rule in then.quorum.rules if then.quorum else ():
        if not rule.is_met_by([*up, *[ARBITER] * has_arbiter]):
            left = f"{len(rule.voters & up.keys())} of {len(rule.voters)} nodes left"
            left += " and no vote of the arbiter" if rule.arbiter else ""
            yield "majority", f"the majority is lost ({left}, {rule.votes_needed} needed)"
    statuses = {pnn: parse_data_status(each.data_status) for pnn, each in up.items()}
    if then.quorum and (absent := nodes_to_wait_for(then.quorum.rule, statuses)):
        text = f"the databases of {format_nodes(up)} may be stale, so the cluster waits for"
        yield "stale_databases", f"{text} {format_nodes(absent)}"
    if not members:
        yield "no_node", f"no active node is left{' at the main site' if main != then.nodes else ''}"
    faults = {
        pnn: each.lock_fault for pnn, each in members.items() if each.capabilities & Capability.RECMASTER
    }
    if not faults:
        yield "role", "no remaining node may be leader"
    elif all(faults.values()):
        pnn = min(faults)
        yield "lock", f"no remaining node can take the cluster lock (node {pnn}: {faults[pnn]})"


def describe_lone_leader(quorum: QuorumConfig | None, flags: Mapping[int, int]) -> str:
    """Why only the leader could serve if the nodes had these flags; "" if others could, too.

    Source: `core.leader.serving_alone`.
    """
    voters = {pnn: each for pnn, each in flags.items() if quorum and pnn in quorum.rule.voters}
    up = {pnn for pnn, each in voters.items() if not each & NodeFlag.DISCONNECTED}
    active = {pnn for pnn, each in voters.items() if not each & NodeFlag.INACTIVE}
    if quorum is None or len(active) < 2 or quorum.is_met_by(active) or not quorum.is_met_by(up):
        return ""
    return "only the leader could serve, because the majority would need a drained or banned node"


def _losses(now: ClusterFacts, then: ClusterFacts) -> Iterator[tuple[str, str]]:
    """What is lost although the cluster goes on."""
    if text := describe_lone_leader(then.quorum, {pnn: each.flags for pnn, each in then.nodes.items()}):
        yield "majority", text
    healthy = [each for each in then.nodes.values() if not each.flags]
    lost_sites = {each.remote_site for each in now.nodes.values() if not each.flags}
    lost_sites -= {each.remote_site for each in healthy}
    if all(each.flags & ~NodeFlag.UNHEALTHY for each in then.nodes.values()):
        yield "no_node", "all service ends: no node is left that may serve clients"
        return
    if lost_sites and not healthy:
        yield "no_node", "only unhealthy nodes are left to serve clients"
        return
    for site in sorted(lost_sites):
        yield "site", f"no healthy node is left at {f'site {site!r}' if site else 'the main site'}"
    yield from _lost_shares(now, healthy)
    stranded = {address for each in now.nodes.values() for address in each.held}
    stranded -= {address for each in then.nodes.values() for address in each.held}
    ready = {address for each in healthy if not each.awaits_domain for address in each.available}
    awaiting = {address for each in healthy for address in each.available} - ready
    if stranded & awaiting:
        yield "domain", f"the clients of {min(stranded & awaiting)} {_TO_AWAITING_NODE}"
    stranded -= ready | awaiting
    if stranded:
        more = f" and {len(stranded) - _ADDRESSES_SHOWN} more" if len(stranded) > _ADDRESSES_SHOWN else ""
        shown = ", ".join(sorted(stranded)[:_ADDRESSES_SHOWN])
        yield "addresses", f"service ends at {shown}{more}: no other healthy node can take over"


def _lost_shares(now: ClusterFacts, remaining: list[NodeFacts]) -> Iterator[tuple[str, str]]:
    """A healthy node leaves, and each remaining one lacks something that it serves."""
    for pnn, node in now.nodes.items():
        lacking = [each.not_served - node.not_served for each in remaining]
        if not node.flags and lacking and all(lacking):
            yield "shares", f"no remaining node serves all that node {pnn} does: {min(lacking[0])}"

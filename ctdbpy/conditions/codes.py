# SPDX-License-Identifier: GPL-3.0-or-later
"""The catalogue: for each code its level, its words, its meaning and its repair, in this order.

Names and facts are promised to users: add, never rename or remove. The sentences may change at any time.
`python -m ctdbpy.conditions.manual` prints docs/reference/conditions.md from this file.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions.condition import Cause, Code, Level, Risk

#: All codes by name, and by the title of their subject.
CATALOGUE: Final[dict[str, Code]] = {}
SECTIONS: Final[dict[str, list[Code]]] = {}

_OK, _WARNING, _ERROR = Level


def _section(title: str) -> None:
    SECTIONS[title] = []


def _code(
    name: str,
    level: Level,
    words: str,
    meaning: str,
    repair: str = "",
    *,
    subject: str = "",
    cause: Cause = Cause.TROUBLE,
    risk: Risk | None = None,
) -> Code:
    assert name not in CATALOGUE, name
    code = CATALOGUE[name] = Code(name, level, words, meaning, repair, subject, cause, risk)
    SECTIONS[next(reversed(SECTIONS))].append(code)
    return code


_START_OR_FORCE: Final = (
    "check the private network of node {node}; if it works, start ctdbpyd on {absent:nodes}; for nodes that "
    "are off for good, see 'ctdbctl cluster force-quorum --help'"
)

_section("The whole cluster")

NO_SERVICE: Final = _code(
    "no_service",
    _ERROR,
    "no node serves: {because}",
    "No node serves clients. The cause says why.",
    "see 'ctdbctl why' and the log of the leader",
    cause=Cause.NO_SERVICE,
)
NO_SERVICE_IN_REACH: Final = _code(
    "no_service_in_reach",
    _ERROR,
    "no node serves, as far as node {node} can see: {because}",
    "None of the nodes that the asked node reaches serves clients. The others are too few to serve alone.",
    "see 'ctdbctl why' and the log of the leader",
    cause=Cause.NO_SERVICE,
)
CLUSTER_PAUSED: Final = _code(
    "cluster_paused",
    _WARNING,
    "the cluster is paused until {until}",
    "An administrator has run 'ctdbctl cluster pause'. Addresses stay on a node whose check or part fails, "
    "and do not fail back. A lost node still fails over.",
    "run 'ctdbctl cluster resume' when the work is done",
)
NODE_CUT_OFF: Final = _code(
    "node_cut_off",
    _ERROR,
    "node {node} does not serve, and cannot tell whether {absent:nodes} {count:does/do}: {because}",
    "The asked node is on the losing side of a partition. The nodes beyond its reach may serve, so ask one "
    "of them.",
    "see 'ctdbctl why' and the log of node {node}",
    cause=Cause.NO_SERVICE,
)
SITE_WITHOUT_SERVICE: Final = _code(
    "site_without_service",
    _ERROR,
    "no node serves here: {because}",
    "The asked node is at a remote site that cannot serve. The main site may serve.",
    "see 'ctdbctl why' and the log of this node",
    cause=Cause.NO_SERVICE,
)
DAEMON_UNREACHABLE: Final = _code(
    "daemon_unreachable",
    _ERROR,
    "{error}",
    "The command cannot ask this node's daemon.",
    "start ctdbpyd on this node",
    cause=Cause.NO_SERVICE,
)
API_UNREACHABLE: Final = _code(
    "api_unreachable",
    _ERROR,
    "{error}",
    "The command cannot ask the daemon through the API.",
    "ask another node, or run this command on a node",
    cause=Cause.NO_SERVICE,
)
RECOVERY_RUNNING: Final = _code(
    "recovery_running",
    _WARNING,
    "a recovery is running, and clients wait until it has ended",
    "The databases are being recovered, as after each start, stop or loss of a node. Clients wait for a "
    "moment. If it takes longer than 15 s, it is reported as an error.",
    "wait; it ends by itself",
)
RECOVERY_OVERDUE: Final = _code(
    "recovery_overdue",
    _ERROR,
    "leader {leader} has not finished the recovery",
    "A recovery has been running for too long, and no node reports a reason.",
)
RECOVERY_BLOCKED: Final = _code(
    "recovery_blocked",
    _ERROR,
    "the recovery does not succeed: {because}",
    "Recoveries fail, and the leader repeats them.",
)
RECOVERIES_FAIL: Final = _code(
    "recoveries_fail",
    _WARNING,
    "recoveries fail: {because}",
    "More than one recovery in a row has failed. The leader bans the node at fault, or lets another node "
    "lead.",
)
NO_LEADER: Final = _code(
    "no_leader",
    _WARNING,
    "no node leads{because:: }",
    "The nodes have not elected a leader, so no recovery can run.",
    "see 'ctdbctl why' and the log of this node",
)
TOO_FEW_NODES: Final = _code(
    "too_few_nodes",
    _WARNING,
    "{up} of {total} nodes {up:is/are} up, and no node leads",
    "At most half of the nodes can be reached, and none of them leads.",
    _START_OR_FORCE,
)
ALL_NODES_INACTIVE: Final = _code(
    "all_nodes_inactive",
    _ERROR,
    "all nodes that can be reached are stopped or banned",
    "No node that can be reached takes part in the cluster.",
    "run 'ctdbctl node resume {node}'; if that node is banned, first repair what 'ctdbctl why' names",
)
NO_HEALTHY_NODE: Final = _code(
    "no_healthy_node",
    _ERROR,
    "no node is healthy{because:: }",
    "The health checks fail on all nodes, so the cause is probably one that they share.",
    "repair what the nodes share; 'ctdbctl script status' shows more",
    cause=Cause.NO_HEALTHY_NODE,
)
NO_BETTER_NODE: Final = _code(
    "no_better_node",
    _ERROR,
    "no node is healthy, so the public addresses stay where they are{because:: }",
    "The health checks fail on all nodes. Moving an address would help no client, so none is moved.",
    "repair what the nodes share; 'ctdbctl script status' shows more",
    cause=Cause.NO_HEALTHY_NODE,
)
QUORUM_CHANGE_WAITS: Final = _code(
    "quorum_change_waits",
    _WARNING,
    "what nodes need to serve stays {quorum}: {blocker}",
    "The configuration asks for other nodes or another quorum, but the nodes cannot agree on the change yet.",
    "make nodes and quorum the same in all files, start or delete the node, then 'ctdbctl node reload'",
)
QUORUM_COUNTS_DELETED: Final = _code(
    "quorum_counts_deleted",
    _WARNING,
    "the stored quorum, {quorum}, still counts the deleted {peers:nodes}",
    "A majority was deleted from the list of nodes before it had agreed to that. If those nodes run, they "
    "may serve, or have later changes of users and shares.",
    "if they are off, and stay off, run 'ctdbctl cluster force-quorum' here; otherwise list them again, and "
    "run 'ctdbctl node reload'",
)
NODE_REMOVED: Final = _code(
    "node_removed",
    _ERROR,
    "node {node} was removed from the cluster, as node {peer} says",
    "This host still has the files of a node that the cluster has deleted. It does not serve.",
    "stop ctdbpyd here, and disable it; to use this host again, see 'ctdbctl node add --help'",
    cause=Cause.NO_SERVICE,
)
ARBITER_UNREACHABLE: Final = _code(
    "arbiter_unreachable",
    _WARNING,
    "the arbiter {address} does not answer: {error}",
    "The two nodes serve without their arbiter. If one of them fails now, the other one stops, too.",
    "check 'systemctl status ctdbpy-arbiter' and 'ctdbpy-arbiter list' there, and that UDP reaches its port; "
    "if the list lacks this cluster, give a node's arbiter.key to 'ctdbpy-arbiter add'",
)
ARBITER_UNWRITABLE: Final = _code(
    "arbiter_unwritable",
    _WARNING,
    "the arbiter {address} cannot write to its disk",
    "It has to store that a node serves alone. So if one of the two nodes fails now, the other one stops, "
    "too.",
    "see 'journalctl -u ctdbpy-arbiter' there; its disk may be full or read-only",
)
ARBITER_SLOW: Final = _code(
    "arbiter_slow",
    _WARNING,
    "the disk of the arbiter {address} is slow: a write takes longer than a vote lasts",
    "A failover waits until the arbiter has stored that one node serves alone.",
    "see 'journalctl -u ctdbpy-arbiter' there; put its state directory on a disk with less load",
)
ARBITER_NOT_ENROLLED: Final = _code(
    "arbiter_not_enrolled",
    _WARNING,
    "the arbiter {address} is not enrolled, so it does not vote",
    "The arbiter is new, or has lost its disk. It cannot tell which node has the last commits.",
    "let both nodes serve while both reach the arbiter; they then enroll it by themselves; if one is off for "
    "good, see 'ctdbctl cluster force-quorum --help'",
)
ARBITER_KEY_MISSING: Final = _code(
    "arbiter_key_missing",
    _WARNING,
    "{error}, so this node cannot get the arbiter's vote",
    "The node has no key for its arbiter. If the other node fails, this one stops, too.",
    "copy the cluster's key to '{path}' with the mode 0400; the arbiter has it in /etc/ctdbpy-arbiter",
    subject="path",
)
REMOTE_NODE_FAILING: Final = _code(
    "remote_node_failing",
    _WARNING,
    "remote node {peer} cannot take part: {failure}",
    "The leader has repeatedly failed to admit a node of a remote site.",
    subject="peer",
)

_section("States of a node")

NODE_DISCONNECTED: Final = _code(
    "node_disconnected",
    _WARNING,
    "node {node} cannot be reached{because:: }",
    "The asked node has no link to this node.",
    "check that ctdbpyd runs there; 'ctdbctl config check' tests the network between the nodes",
    cause=Cause.NODE_DISCONNECTED,
)
NODE_BANNED: Final = _code(
    "node_banned",
    _WARNING,
    "node {node} is banned{because:: }",
    "The node takes no part in the cluster until its ban ends.",
    "repair what the reason names; the ban ends by itself, or with 'ctdbctl node unban {node}'",
    cause=Cause.NODE_BANNED,
)
NODE_STOPPED: Final = _code(
    "node_stopped",
    _WARNING,
    "node {node} is stopped{because:: }",
    "The node's daemon runs, but takes no part in the cluster.",
    "run 'ctdbctl node resume {node}' to bring it back",
    cause=Cause.NODE_STOPPED,
)
NODE_DISABLED: Final = _code(
    "node_disabled",
    _WARNING,
    "node {node} is disabled{because:: }",
    "The node takes part in the cluster, but serves no public addresses.",
    "run 'ctdbctl node enable {node}' to let it serve public addresses again",
    cause=Cause.NODE_DISABLED,
)
NODE_UNHEALTHY: Final = _code(
    "node_unhealthy",
    _WARNING,
    "node {node} is unhealthy{because:: }",
    "The node's health check has failed, or has not run yet. Healthy nodes take its public addresses.",
    "repair the service that the reason names; 'ctdbctl script status' on node {node} shows more",
    cause=Cause.NODE_UNHEALTHY,
)
NODE_SUSPENDED: Final = _code(
    "node_suspended",
    _WARNING,
    "node {node} is suspended: {because}",
    "The node cannot be sure that it is still a member, so it has stopped serving. The next recovery with "
    "it ends that.",
    "see 'ctdbctl why' and the log of the leader",
    cause=Cause.NODE_SUSPENDED,
)
CLUSTER_FILES_DIFFER: Final = _code(
    "cluster_files_differ",
    _WARNING,
    "cluster.yaml on {peers:nodes} differs from that on node {other}",
    "A node has missed a change of the configuration, or has rolled it back alone.",
    "see 'ctdbctl config check', and run 'ctdbctl config apply' on a node that has the right file",
)
START_FILE_DAMAGED: Final = _code(
    "start_file_damaged",
    _WARNING,
    "{error}; the next start needs that file, and the daemon still has it in memory",
    "A file is lost or damaged that the node reads only when it starts. After a restart or a power failure, "
    "the node may not start, or may not serve without the other nodes.",
    "run 'ctdbctl config restore-files' on that node before its daemon ends",
    subject="path",
)
NODE_IN_MAINTENANCE: Final = _code(
    "node_in_maintenance",
    _OK,
    "node {node} is in planned maintenance {because}",
    "The node was drained. `ctdbctl node resume` ends the maintenance.",
    cause=Cause.MAINTENANCE,
)
STAYS_STOPPED: Final = _code(
    "stays_stopped",
    _OK,
    "this node stays stopped: it is in planned maintenance {because}",
    "The node was drained, and has learnt that from the other nodes, as after a new disk.",
    "run 'ctdbctl node resume' when the work is done",
    cause=Cause.MAINTENANCE,
)
DRAIN_WAITS: Final = _code(
    "drain_waits",
    _OK,
    "the drain of node {node} is not finished; at {deadline} it {then}",
    "The node may still serve SMB clients that have open files, so do not restart it yet.",
    "none is needed; 'ctdbctl ip holders --node {node}' names the locks and writers, and another "
    "'ctdbctl node drain {node}' changes the deadline",
)
DRAINED: Final = _code("drained", _OK, "by {by}{note:: }", "Who has drained a node, and why.")
NODE_STARTING: Final = _code(
    "node_starting",
    _OK,
    "the node has just started",
    "A node counts as unhealthy until its first health check has passed.",
    "wait for its first 'monitor' event; if that takes long, see its log",
)
REQUESTED: Final = _code(
    "requested", _OK, "{requester}", "An administrator or a program has asked for this state."
)
BANNED: Final = _code(
    "banned",
    _WARNING,
    "banned for {seconds} s: {requester}",
    "An administrator, or a leader that reports no code, has banned the node.",
)
BANNED_BY_LEADER: Final = _code(
    "banned_by_leader",
    _WARNING,
    "banned for {seconds} s: asked for by node {leader}: {because}",
    "The leader has banned the node. The ban ends early if its cause ends.",
)
NODE_CAUSES_FAILURES: Final = _code(
    "node_causes_failures", _WARNING, "{failure}", "Recoveries or address moves have failed at this node."
)
NODE_DISK_FAILING: Final = _code(
    "node_disk_failing",
    _WARNING,
    "{failure}",
    "A recovery has failed because the disk of the node's databases is full or read-only.",
    "free some space on the file system of its databases, or make it writable",
)
LINK_FLAPPING: Final = _code(
    "link_flapping",
    _WARNING,
    "{losses}; check its cable, switch port and duplex setting, and whether its CPU is overloaded",
    "The node keeps leaving and joining. Each time interrupts all clients, so the leader holds it back.",
    "check the cable, NIC, switch port and duplex setting of its private network",
)
DAEMON_FLAPPING: Final = _code(
    "daemon_flapping",
    _WARNING,
    "its daemon ended {times} within a minute; its log says why",
    "The node's daemon keeps exiting, so the leader holds the node back.",
    "see the log of that node",
)
NODES_PARTITIONED: Final = _code(
    "nodes_partitioned",
    _WARNING,
    "{losses}",
    "Two nodes do not reach each other, although the leader reaches both. It has banned one of them.",
    "repair the private network between these nodes; the ban then ends by itself",
)
MAJORITY_NEEDS_DRAINED: Final = _code(
    "majority_needs_drained",
    _WARNING,
    "only the leader can serve, because the majority needs the drained {peers:nodes}",
    "A drained node votes only for the leader, so the other nodes have too few votes to serve.",
    "resume a drained node, or start one that is off; the ban then ends by itself",
)
MAJORITY_NEEDS_ARBITER: Final = _code(
    "majority_needs_arbiter",
    _WARNING,
    "only the leader can serve, because the arbiter stands in for {peers:nodes}",
    "The arbiter votes for one node, so a node that is added meanwhile has too few votes to serve.",
    "start the absent node, or remove it if it is gone for good; the ban then ends by itself",
)
NOTE: Final = _code("note", _OK, "{text}", "A remark that needs no action.")
REPORTED_TEXT: Final = _code(
    "reported_text",
    _WARNING,
    "{text}",
    "A report without a code of its own, such as a line that a script of your own prints.",
)
RESUMED: Final = _code("resumed", _OK, "serves again", "In events: a suspension has ended.")
ENDED: Final = _code("ended", _OK, "over: {because}", "In events: a warning has ended.")

_section("Links between nodes")

LINK_UP: Final = _code("link_up", _OK, "its link is up", "In events: a node has connected.")
LINK_BROKEN: Final = _code("link_broken", _WARNING, "{error}", "The TCP connection to the node has ended.")
NEVER_REACHED: Final = _code(
    "never_reached",
    _WARNING,
    "not reached since this node started: its daemon does not run, or TCP port 4379 is blocked",
    "The asked node has had no link to this node since its own start.",
    "start ctdbpyd there; if it runs, 'ctdbctl config check' on both nodes names a firewall's rule",
)
NODE_SILENT: Final = _code(
    "node_silent",
    _WARNING,
    "it is silent: its host is off or paused, or the private network is cut",
    "The node's heartbeats have been missing for longer than PauseTolerance.",
)
SILENCE_TOLERATED: Final = _code(
    "silence_tolerated",
    _OK,
    "it was silent for {seconds} s: its host was paused, or the private network was cut",
    "In events: the node's heartbeats have come back within PauseTolerance. Clients may have waited.",
)
NODE_POWERED_OFF: Final = _code(
    "node_powered_off",
    _WARNING,
    "it is silent: its heartbeats are missing, and its fence device has told node {reporter} that it is off",
    "The node's fence device has reported that its power is off.",
)
NODE_STALLED: Final = _code(
    "node_stalled",
    _WARNING,
    "it is stalled: its host runs, but ctdbpyd hangs",
    "The node's heartbeats arrive, and say that its daemon makes no progress.",
)
NODE_EXITED: Final = _code(
    "node_exited",
    _WARNING,
    "it is gone: its daemon has exited",
    "The node's last heartbeat said that its daemon has exited.",
)
DISK_HEARTBEAT_SEEN: Final = _code(
    "disk_heartbeat_seen",
    _WARNING,
    "{explanation}",
    "What the heartbeat on the shared disk shows about a node that cannot be reached.",
)
LINK_DOWN: Final = _code(
    "link_down",
    _WARNING,
    "the link between node {one} and node {other} is down, but node {third} reaches both",
    "Two running nodes do not reach each other.",
    "look for a firewall rule, a route or a switch that drops packets between {one_address} and "
    "{other_address}",
)
PRIVATE_LINK_DOWN: Final = _code(
    "private_link_down",
    _WARNING,
    "its private interface {interface} has no link; {symptom}",
    "The interface with the node's private address has no carrier.",
    "check the cable and the switch port of {interface} on node {node}",
    subject="interface",
)
WRONG_MTU: Final = _code(
    "wrong_mtu",
    _WARNING,
    "wrong MTU: packets of {size} bytes {direction} are lost, but small ones arrive",
    "A switch port or an interface on the private network drops large packets.",
    "set one MTU on the private interfaces of these nodes, and no smaller one on their switch ports",
)
HEARTBEATS_BLOCKED: Final = _code(
    "heartbeats_blocked",
    _WARNING,
    "UDP port {port} is blocked between {peers:nodes} and node {node}: heartbeats use the node link, and a "
    "busy daemon may be declared dead. Open UDP port {port} on node {node}; 'ctdbctl config check' there "
    "names the rule",
    "A firewall drops the heartbeats between nodes.",
    "open that UDP port between the private addresses of the nodes",
)
LINK_REFUSED: Final = _code(
    "link_refused",
    _WARNING,
    "the link with node {peer} is refused: {why}; 'link security' is 'require'",
    "The other node cannot prove that it has the cluster key.",
    subject="peer",
)
RELEASE_TOO_OLD: Final = _code(
    "release_too_old",
    _ERROR,
    "node {peer} runs release {release}, and this release runs only beside {oldest} or later",
    "The link with that node is refused. A daemon that has just started does not lead until that node is "
    "stopped.",
    "upgrade the cluster to {oldest} first, or stop ctdbpyd on all nodes and upgrade them together",
    subject="peer",
)
DAEMON_TOO_OLD: Final = _code(
    "daemon_too_old",
    _ERROR,
    "this host runs ctdbpyd {release}, and this release runs only beside {oldest} or later",
    "A rolling upgrade would mix releases that cannot share a cluster.",
    "upgrade the cluster to {oldest} first, or stop ctdbpyd on all nodes and upgrade them together",
)
CLUSTER_KEY_FAILING: Final = _code(
    "cluster_key_failing", _WARNING, "{error}", "The node cannot read, fetch or change its cluster keys."
)

_section("Why a node is suspended, or may not lead")

NO_LEASE: Final = _code(
    "no_lease",
    _WARNING,
    "lost contact with the other nodes",
    "Too few nodes have acknowledged the node's heartbeats in time.",
)
NO_LEASE_FROM_LEADER: Final = _code(
    "no_lease_from_leader",
    _WARNING,
    "lost contact with the leader, node {leader}",
    "The leader has not acknowledged the node's heartbeats in time.",
)
NO_LEASE_FROM_MAJORITY: Final = _code(
    "no_lease_from_majority",
    _WARNING,
    "lost contact with the majority",
    "No majority has acknowledged the node's heartbeats in time.",
)
NO_LEASE_FROM_MAIN_SITE: Final = _code(
    "no_lease_from_main_site",
    _WARNING,
    "no lease: no leader of the main site has renewed it in time",
    "A node at a remote site has not heard from the leader in time.",
)
DAEMON_STALLED: Final = _code(
    "daemon_stalled",
    _WARNING,
    "ctdbpyd hung, or its host was paused",
    "The node's own daemon made no progress for longer than a lease lasts.",
)
HOST_PAUSED: Final = _code(
    "host_paused",
    _WARNING,
    "this host was paused for {seconds} s",
    "The host did not run for longer than PauseTolerance, so the other nodes have declared it dead.",
)
PAUSE_TOLERATED: Final = _code(
    "pause_tolerated",
    _OK,
    "its host was paused for {seconds} s",
    "In events: the host has run again within PauseTolerance. Clients may have waited.",
)
LEADER_UNREACHABLE: Final = _code(
    "leader_unreachable",
    _WARNING,
    "leader {leader} cannot be reached: {because}",
    "The node's link to its leader has ended.",
)
LEADER_MAY_BE_ELSEWHERE: Final = _code(
    "leader_may_be_elsewhere",
    _WARNING,
    "no node leads, and node {peer}, which cannot be reached, may lead next",
    "The cluster lock is the quorum, and a node beyond the reach of this one may take it.",
)
MAIN_SITE_CHANGED: Final = _code(
    "main_site_changed",
    _WARNING,
    "the main site is '{site}' now",
    "Another site was promoted. The next recovery ends the suspension.",
)
NO_QUORUM: Final = _code(
    "no_quorum",
    _WARNING,
    "{up} of {total} nodes {up:is/are} up, {needed} {needed:is/are} needed ({suspension})",
    "The node does not reach a majority of the nodes.",
    _START_OR_FORCE,
)
NO_VOTE: Final = _code(
    "no_vote",
    _WARNING,
    "it does not reach {absent:nodes}, and the arbiter {why} ({suspension})",
    "One of two nodes serves alone only with the vote of the arbiter. The other node may have it.",
    "check the private network; if it works, start ctdbpyd on {absent:nodes}, or the arbiter if that is "
    "down; if that node is off for good, and the arbiter is lost or not enrolled, run "
    "'ctdbctl cluster force-quorum --lost {absent}'",
)
SITE_CUT_OFF: Final = _code(
    "site_cut_off",
    _WARNING,
    "site '{site}' is cut off from the main site '{main}'",
    "A node at a remote site reaches no node of the main site.",
    "repair the WAN link; if the main site is lost for good, see 'ctdbctl cluster promote --help'",
    subject="site",
)
MAY_NOT_LEAD: Final = _code(
    "may_not_lead",
    _WARNING,
    "this node may not lead: {because} ({suspension})",
    "No node leads, and this one is not allowed to.",
    "see 'ctdbctl why' and the log of this node",
)
NOT_ELIGIBLE: Final = _code(
    "not_eligible", _WARNING, "{why}", "The node's state or role does not allow it to lead."
)
NO_MAJORITY: Final = _code(
    "no_majority",
    _WARNING,
    "no majority acknowledges its heartbeats",
    "The node may lead as soon as a majority acknowledges its heartbeats.",
)
NODE_ISOLATED: Final = _code(
    "node_isolated",
    _WARNING,
    "it reaches neither other nodes nor clients",
    "The node could take the cluster lock, but would serve no client.",
    "check the cables, NICs and switches of that node",
)
MTU_MINORITY: Final = _code(
    "mtu_minority",
    _WARNING,
    "large packets between it and most other nodes are lost (wrong MTU)",
    "The node's MTU differs from that of most nodes.",
    "set one MTU on the private interfaces of these nodes, and no smaller one on their switch ports",
)

_section("The cluster lock")

LOCK_FAILING: Final = _code(
    "lock_failing",
    _WARNING,
    "cannot take cluster lock {lock!r}: {error}",
    "An attempt to take the cluster lock has ended with an error.",
    "check the lock's file system or service",
    subject="lock",
)
LOCK_TIMEOUT: Final = _code(
    "lock_timeout",
    _WARNING,
    "cannot take cluster lock {lock!r}: {error}",
    "An attempt to take the cluster lock has timed out.",
    "check the lock's file system or service; if it is only slow, raise 'cluster lock timeout'",
    subject="lock",
)
LOCK_HANGS: Final = _code(
    "lock_hangs",
    _WARNING,
    "cluster lock {lock!r} does not answer: its file system or its service is slow or hangs",
    "The node holds the lock, or tries to take it, and gets no answer.",
    "check the lock's file system or service",
    subject="lock",
)
LOCK_UNMOUNTED: Final = _code(
    "lock_unmounted",
    _WARNING,
    "cannot take cluster lock {lock!r}: it lies on a disk of this host now ({disk}): mount the cluster "
    "file system",
    "The lock's file system was unmounted. A lock on the bare mount point would keep out no other node.",
    "mount the cluster file system on that node",
    subject="lock",
)
LOCK_UNWRITABLE: Final = _code(
    "lock_unwritable",
    _WARNING,
    "cannot write the generation into cluster lock {lock!r}: {error}",
    "A node that was left out cannot learn that from the lock. It would take over with stale databases.",
    "make the lock file writable and free space on its file system, then run 'ctdbctl cluster recover'",
    subject="lock",
)
LOCK_REPLACED: Final = _code(
    "lock_replaced",
    _WARNING,
    "cluster lock {lock!r} had no generation: this node serves, and may lack the last commits",
    "The lock file was replaced or never written, so the node cannot tell whether an absent node went on "
    "without it. If so, that node's databases are kept as files when it returns.",
    "bring the absent nodes back soon, and change no users or shares until then",
    subject="lock",
)
LOCK_NOT_NEEDED: Final = _code(
    "lock_not_needed",
    _WARNING,
    "{because} (not needed to serve: a majority decides)",
    "The cluster lock has a problem, but the nodes serve without it.",
)
LOCK_LOST: Final = _code(
    "lock_lost",
    _WARNING,
    "the cluster lock is lost: {why}",
    "The leader has lost the cluster lock, which is the quorum.",
    "check the lock's file system or service, and see in that node's log whether its daemon was stalled",
)
LOCK_HELD_ELSEWHERE: Final = _code(
    "lock_held_elsewhere",
    _WARNING,
    "a node that cannot be reached holds the cluster lock ({suspension})",
    "The private network is cut, and the other side has the cluster lock.",
    "repair the private network; that node may still serve, and if it does not, power it off",
)
LOCK_ON_LOCAL_DISK: Final = _code(
    "lock_on_local_disk",
    _WARNING,
    "cluster lock {lock!r} lies on a disk of this host ({disk}), and {evidence}: mount the cluster file "
    "system",
    "The lock file is not on a file system that other nodes can see.",
    "mount the cluster file system on that node",
    subject="lock",
)
LOCK_LOCAL_AND_ALONE: Final = _code(
    "lock_local_and_alone",
    _WARNING,
    "no other node can be reached, and its cluster lock lies on a disk of this host",
    "A lock on a local disk cannot show that no other node serves.",
    "mount the cluster file system on that node",
)
LOCK_UNVERIFIED: Final = _code(
    "lock_unverified",
    _WARNING,
    "this node does not serve: {because}",
    "The cluster lock is the quorum, and the node cannot verify that the others use the same one.",
)
LOCK_DIFFERS: Final = _code(
    "lock_differs",
    _WARNING,
    "cluster lock {lock!r} is not that of the other nodes: {evidence}; make 'cluster lock' the same on all "
    "nodes, and make sure that its file system keeps locks between them",
    "The node could take its lock while the leader held the cluster's.",
    "make the cluster lock one file for all nodes; 'ctdbctl config check' compares them",
    subject="lock",
)
LOCK_MISSING: Final = _code(
    "lock_missing",
    _WARNING,
    "it has no cluster lock, and {evidence}: make 'cluster lock' the same on all nodes",
    "Other nodes have a cluster lock, and this one has none.",
    "make the cluster lock one file for all nodes; 'ctdbctl config check' compares them",
)
LOCK_NOT_CONFIGURED: Final = _code(
    "lock_not_configured",
    _WARNING,
    "the cluster lock decides, and this node's configuration names none",
    "The nodes have agreed on the cluster lock as their quorum, and this node has none.",
    "make the cluster lock one file for all nodes; 'ctdbctl config check' compares them",
)
LOCK_BARS_LEADING: Final = _code(
    "lock_bars_leading",
    _WARNING,
    "it may not lead: {because}",
    "The node serves, but may not lead, because of its cluster lock.",
)
LOCK_EXCLUDES_NODE: Final = _code(
    "lock_excludes_node",
    _WARNING,
    "left out: {because}",
    "The node has banned itself because of its cluster lock. It returns when the lock is right.",
)

_section("Databases")

DATABASES_STALE: Final = _code(
    "databases_stale",
    _WARNING,
    "the persistent databases may be stale: waiting for {peers:nodes}, which may have newer ones",
    "A node that is absent may have commits that all running nodes lack, so the leader does not recover.",
    "start ctdbpyd there; to continue without its last changes, run 'ctdbctl db accept-stale'",
)
DATABASES_LOST: Final = _code(
    "databases_lost",
    _WARNING,
    "this cluster has served before, but no connected node has its persistent databases",
    "The nodes have empty disks. They would serve without users and shares, so the leader does not recover.",
    "start a node that has them, mount their disk and restart ctdbpyd, or use 'ctdbctl backup restore'; "
    "to begin with empty databases, run 'ctdbctl db accept-stale'",
)
SITE_MAY_BE_PROMOTED: Final = _code(
    "site_may_be_promoted",
    _WARNING,
    "waiting for site '{site}', which may have been promoted while the main site was down",
    "The main site has started, and reaches no node of a remote site. Both might serve, so the leader waits.",
    "repair the WAN link, or start a node there; if no site was promoted, run 'ctdbctl db accept-stale'",
)
DATABASE_COPIES_KEPT: Final = _code(
    "database_copies_kept",
    _WARNING,
    "changes may be missing from databases; replaced copies are kept: {files}",
    "A recovery has replaced a copy that had commits of its own, and has saved it.",
    "'ctdbctl db kept' lists the files; restore or repeat what is missing, then run 'ctdbctl db dismiss'",
)
DAMAGED_COPIES_KEPT: Final = _code(
    "damaged_copies_kept",
    _WARNING,
    "damaged copies of databases were put aside: {files}",
    "The node gets the records from the other nodes. A change is lost only if no other node had it.",
    "check that node's disk; if 'ctdbctl db status' shows healthy databases, run 'ctdbctl db dismiss'",
)
DATABASE_DAMAGED: Final = _code(
    "database_damaged",
    _WARNING,
    "database '{database}' of node {node} is damaged: {why}",
    "The node cannot use its copy of a persistent database.",
    "start a node that has a good copy, or restore a backup: 'ctdbctl db restore FILE'",
    subject="database",
    cause=Cause.DATABASE_DAMAGED,
)
DATABASE_LOCKED: Final = _code(
    "database_locked",
    _WARNING,
    "cannot freeze {database!r}: a record is locked by {holders}",
    "A recovery waits until a local process releases a record.",
    subject="database",
)
DATABASE_COPY_DAMAGED: Final = _code(
    "database_copy_damaged",
    _WARNING,
    "this node's copy of {database!r} is not what its commits have written",
    "A disk or a program has changed the file. A recovery replaces it by another node's copy, and keeps the"
    " damaged one.",
    "check this node's disk; if no other node serves, restore the database from a backup",
    subject="database",
)
DATABASE_COPIES_UNDECIDED: Final = _code(
    "database_copies_undecided",
    _WARNING,
    "a copy of {database!r} is damaged, and no node is known to have a sound one",
    "Neither their histories nor a majority decide between the copies. So each node goes on with its own.",
    "on the node with the right records, run 'ctdbctl db backup {database} FILE' and then "
    "'ctdbctl db restore FILE'; or restore an earlier backup",
    subject="database",
)
DATABASE_FILE_LOST: Final = _code(
    "database_file_lost",
    _WARNING,
    "the database file '{path}' was deleted or replaced{error:; }",
    "Programs that start on this node cannot use the database. The daemon writes the file of a persistent "
    "database again, unless that is frozen.",
    "find the program that has done it; if this warning stays, restart the daemon while another node serves; "
    "on the last node, first save a persistent database with 'ctdbctl db backup'",
    subject="path",
)
RECORD_LOCKED: Final = _code(
    "record_locked",
    _WARNING,
    "clients have waited for over {seconds} s for a record of {database!r}, which is locked by {holders}",
    "The process is stopped, or hangs in a file system. The file of that record cannot be opened on any "
    "node. A client of the daemon that does nothing is killed after 20 s.",
    "find out what that process waits for, or end it",
    subject="database",
)
STORAGE_HANGS: Final = _code(
    "storage_hangs",
    _WARNING,
    "the file system at '{mount_point}' does not answer",
    "If it answers the other nodes, this one is banned and evicted until it answers again.",
    "check the network between this node and the storage, and the storage's servers",
    subject="mount_point",
)
STORAGE_WRITES_FAIL: Final = _code(
    "storage_writes_fail",
    _WARNING,
    "the file system at '{mount_point}' answers, but has not stored a write within 2 s",
    "Ceph's OSDs are paused, peering, full or overloaded, so clients wait. No address moves for that.",
    "see 'ceph status'",
    subject="mount_point",
)
DATABASE_DISK_FAILING: Final = _code(
    "database_disk_failing",
    _WARNING,
    "cannot write to '{path}': {error}",
    "The disk of the databases has failed or hangs. If those of the other nodes work, this node is banned "
    "until a write succeeds.",
    "see the kernel's log, and repair or replace that disk",
    subject="path",
)
PUBLIC_PORT_DEAD: Final = _code(
    "public_port_dead",
    _WARNING,
    "'{interface}' has a link, but no node, router or client answers there any more",
    "If the public side of the other nodes works, this one gives up its addresses until it gets answers "
    "again.",
    "check the switch port, its VLAN and the cable",
    subject="interface",
)
SECOND_PATH_IN_USE: Final = _code(
    "second_path_in_use",
    _WARNING,
    "the private network does not reach {peers:nodes}, so the second path is in use",
    "Links and heartbeats have moved. Other traffic of the private network, such as the storage's, has not.",
    "check the private switch, ports and cables",
)
SECOND_PATH_MISSING: Final = _code(
    "second_path_missing",
    _OK,
    "the nodes lose each other if the private switch fails; this one could have the 'second address' "
    "{addresses} (docs/how-to/nodes.md)",
    "With a second path, links and heartbeats move to another network. It needs secure links.",
)
SECOND_PATH_DOWN: Final = _code(
    "second_path_down",
    _WARNING,
    "the second path does not reach {peers:nodes}",
    "If the private network fails now, these nodes lose each other.",
    "check the second network, and that firewalls admit the nodes' private addresses and port there",
)
SECOND_PATH_UNUSABLE: Final = _code(
    "second_path_unusable",
    _WARNING,
    "cannot use the second path: {reason}",
    "If the private network fails now, this node loses the others.",
    "repair that, or remove the setting 'second address'",
)
EVICTION_IS_NO_FENCE: Final = _code(
    "eviction_is_no_fence",
    _WARNING,
    "if all fence devices of a lost node fail, the cluster waits, although CephFS could evict it; run "
    "'ctdbctl config set \"fence by eviction\" yes'",
    "A host's management controller loses its power together with the host.",
)
NODE_SLOW: Final = _code(
    "node_slow",
    _WARNING,
    "{peers:nodes} often answered this node late",
    "Packets of the private network are lost, or a host keeps pausing. A node that is late for all others, "
    "while these are prompt among themselves, is banned until that ends. Pauses have to go on for "
    "three minutes for that.",
    "check the private ports and cables, and the load of that host",
)
NODE_CLEARLY_WORSE: Final = _code(
    "node_clearly_worse",
    _WARNING,
    "its {part} fails, and that of the other nodes works",
    "The node is left out until that part works again. A host that is short of CPU answers late, as if its "
    "link failed.",
    "see that node's warnings, and those of the other nodes about it",
)
DATABASE_DISK_FULL: Final = _code(
    "database_disk_full",
    _ERROR,
    "the databases in '{path}' cannot grow: their file system is full",
    "Samba cannot store new records on this node.",
    "free some space on that file system",
    subject="path",
    cause=Cause.STORAGE,
)
HISTORY_UNWRITABLE: Final = _code(
    "history_unwritable",
    _WARNING,
    "cannot write the history file: {error}",
    "The node cannot record the history of its persistent databases. It keeps trying.",
    "check that the directory of the persistent databases is writable and has free space",
)

_section("Public addresses")

ADDRESS_UNSERVED: Final = _code(
    "address_unserved",
    _ERROR,
    "{addresses} {count:is/are} served by no node: {because}",
    "Clients of these public addresses have no service.",
    "see 'ctdbctl why' and the log of the leader",
    subject="address",
    cause=Cause.ADDRESS_UNSERVED,
)
ADDRESS_MOVING: Final = _code(
    "address_moving",
    _WARNING,
    "{addresses} {count:is/are} being moved to another node",
    "The leader has just moved the address. If no node serves it after 15 s, that is reported as an error.",
    "wait; it ends by itself",
    subject="address",
)
NO_NODE_ELIGIBLE: Final = _code(
    "no_node_eligible",
    _ERROR,
    "{obstacles}",
    "What keeps each node from serving an address.",
    "see 'ctdbctl why' and the log of the leader",
)
ADDRESS_NOT_TAKEN: Final = _code(
    "address_not_taken",
    _ERROR,
    "it is being moved, or the nodes that could take it refuse it",
    "A node could serve the address, but none does.",
    "see the log of the leader",
)
PUBLIC_NETWORK_DOWN: Final = _code(
    "public_network_down",
    _ERROR,
    "no public address has a link; they stay where they are",
    "The public interfaces of all nodes that have addresses are down.",
    "check the switch of the public network",
    cause=Cause.NO_SERVICE,
)
PUBLIC_LINKS_DOWN: Final = _code(
    "public_links_down",
    _WARNING,
    "none of its public addresses has a link",
    "The node keeps addresses that no client can reach, because no other node is better.",
)
INTERFACE_DOWN: Final = _code(
    "interface_down",
    _WARNING,
    "interface {interface}{nodes: of } has no link",
    "An interface for public addresses has no carrier.",
    "check its cable and switch",
    subject="interface",
)
INTERFACE_MISSING: Final = _code(
    "interface_missing",
    _WARNING,
    "interface {interface}{nodes: of } does not exist",
    "The configuration names an interface that the node does not have.",
    "correct the interface in the public addresses, then 'ctdbctl ip reload'",
    subject="interface",
)
INTERFACE_MARKED_DOWN: Final = _code(
    "interface_marked_down",
    _WARNING,
    "interface {interface}{nodes: of } was marked down by an event script or an administrator",
    "The interface has a link, but is not used for public addresses.",
    subject="interface",
)
ADDRESS_REFUSED: Final = _code(
    "address_refused",
    _WARNING,
    "this node cannot serve {addresses}: {error}",
    "The kernel or an event script has refused a public address on this node.",
    subject="address",
)
ADDRESS_AVOIDED: Final = _code(
    "address_avoided",
    _WARNING,
    "this node leaves {addresses} to other nodes for now: its health check has repeatedly failed only "
    "while it had such an address",
    "The node's health depends on having the address, so the address would move back and forth.",
    subject="address",
)
FAILBACK_WAITS: Final = _code(
    "failback_waits",
    _OK,
    "the failback of {addresses} waits, because it may break locks or writers of SMB clients",
    "The addresses are served, but not evenly spread. Their clients cannot be forwarded, so they move when "
    "these have closed such files. "
    "They also stay while their node cannot list the open files, or runs an older release.",
    "none is needed; 'ctdbctl ip holders' names the clients, and 'ctdbctl ip distribute --now' moves now",
    subject="address",
)
CLIENTS_FORWARDED: Final = _code(
    "clients_forwarded",
    _OK,
    "node {node} still serves {clients} of {address}, whose packets are forwarded to it",
    "The address has moved as planned, and its SMB clients have kept their connections. Each goes to the "
    "address's node when it is idle and has no open file.",
    "none is needed; 'ctdbctl why {address}' names the clients",
    subject="address",
)
ADDRESS_DUPLICATE: Final = _code(
    "address_duplicate",
    _WARNING,
    "another machine, with MAC address {mac}, has {address} too: clients may reach either of them",
    "A machine outside the cluster answers for a public address.",
    "take the address off that machine, or out of the public addresses",
    subject="address",
)

_section("Fencing and the cluster file system")

WAITING_FOR_FENCE: Final = _code(
    "waiting_for_fence",
    _WARNING,
    "the cluster waits until node {peer} is fenced: {progress}",
    "No recovery runs until the lost node is certainly off.",
    "repair the fence device if it fails; or make sure that node {peer} is off, then run 'ctdbctl node "
    "confirm-off {peer}'",
    subject="peer",
)
PENDING_FENCES_UNWRITABLE: Final = _code(
    "pending_fences_unwritable",
    _WARNING,
    "cannot store which nodes have to be fenced: {error}",
    "Fencing works, but a restart of this daemon could skip a fence. The node keeps trying.",
    "check that the state directory is writable and has free space; do not restart ctdbpyd before a lost "
    "node is off",
)
FENCE_IMPOSSIBLE: Final = _code(
    "fence_impossible",
    _WARNING,
    "node {peer} could not be fenced if it were lost: {errors}",
    "No level of the node's fence devices works.",
    "repair the device ('ctdbctl fence status'); 'ctdbctl fence test {peer}' checks it again",
    subject="peer",
)
FENCE_DEVICE_FAILING: Final = _code(
    "fence_device_failing",
    _WARNING,
    "a fence device of node {peer} does not work, another one does: {errors}",
    "One level of the node's fence devices does not work.",
    "repair the device ('ctdbctl fence status'); 'ctdbctl fence test {peer}' checks it again",
    subject="peer",
)
WATCHDOG_FAILING: Final = _code(
    "watchdog_failing", _WARNING, "{error}", "The configured watchdog cannot be used as configured."
)
WATCHDOG_TOO_SHORT: Final = _code(
    "watchdog_too_short",
    _WARNING,
    "its watchdog resets this host after a pause of {seconds} s, in spite of PauseTolerance; restart "
    "ctdbpyd there to extend the watchdog's timeout",
    "PauseTolerance was raised. A watchdog keeps its timeout until the daemon restarts.",
)
SHARED_DISK_SLOW: Final = _code(
    "shared_disk_slow",
    _WARNING,
    "{error}",
    "The disk for the disk heartbeat is slow, or has another problem.",
)
SHARED_DISK_REPLACED: Final = _code(
    "shared_disk_replaced",
    _WARNING,
    "the disk heartbeat '{path}' was removed or replaced; this node still uses the old one",
    "A node that starts does not find the disk that the others use, so it cannot be fenced through it.",
    "put it back; or make a new one ('truncate -s 1M FILE'), and restart ctdbpyd on each node in turn",
    subject="path",
)
SHARED_DISK_LOST: Final = _code(
    "shared_disk_lost",
    _WARNING,
    "{error}, but other nodes reach it",
    "Only this node has lost the shared disk, so it is unhealthy.",
)
SHARED_DISK_LOST_HERE: Final = _code(
    "shared_disk_lost_here",
    _WARNING,
    "{error}; its addresses go to other nodes",
    "Only this node has lost the shared disk.",
)
SHARED_DISK_LOST_EVERYWHERE: Final = _code(
    "shared_disk_lost_everywhere",
    _WARNING,
    "{error}; no other node reaches it, so all keep serving",
    "All nodes have lost the shared disk.",
)
DLM_WAITING: Final = _code(
    "dlm_waiting",
    _WARNING,
    "DLM waits until {until}",
    "GFS2 or OCFS2 grants no new locks meanwhile, so clients wait. The cluster goes on when DLM does.",
    "see 'dlm_tool status' and 'crm_mon -1', and repair Pacemaker's fence device if it fails",
)
SECOND_DECIDER: Final = _code(
    "second_decider",
    _WARNING,
    "Pacemaker decides for DLM which nodes survive, but {decider} can choose other ones",
    "After a split, Pacemaker may fence the node that has gone on alone, and then no node serves.",
    "remove it, and set 'storage driver' to 'dlm'",
)
STORAGE_DRIVER_FAILING: Final = _code(
    "storage_driver_failing",
    _WARNING,
    "the storage driver would be unable to release a lost node: {because}",
    "After the loss of a node, clients would wait for the file system's own timeout.",
)
STORAGE_DRIVER_ERROR: Final = _code(
    "storage_driver_error", _WARNING, "{error}", "What the storage driver has reported."
)
CEPH_KEY_REFUSED: Final = _code(
    "ceph_key_refused",
    _WARNING,
    "{error}",
    "The storage driver has rehearsed an eviction, and its Ceph key is unusable or lacks a right.",
    "check that node's keyring; 'ceph auth caps' has to give its user mds 'allow *' and "
    "mon 'allow r, allow command \"osd blocklist\"'",
)
CEPHFS_SESSION_MISSING: Final = _code(
    "cephfs_session_missing",
    _WARNING,
    "{error}",
    "CephFS is mounted on a host, but its metadata server has no session of that host.",
    "on the host with that address, 'umount -l' and 'mount' CephFS, and restart NFS-Ganesha",
)
STORAGE_ADDRESS_SHARED: Final = _code(
    "storage_address_shared",
    _WARNING,
    "the storage driver can evict neither this node nor node {peer}: the file system sees both at "
    "{address}; give each an address of its own",
    "An eviction by address would hit both nodes.",
    subject="peer",
)
MOUNT_UNVERIFIED: Final = _code(
    "mount_unverified",
    _WARNING,
    "the other nodes went on without this one, and its file system has not answered since",
    "The node may have been evicted. It is unhealthy until a probe of its mounts succeeds.",
)
MOUNT_FAILING: Final = _code(
    "mount_failing",
    _WARNING,
    "{error}",
    "A mount of the cluster file system does not answer, or has an error.",
    subject="mount_point",
)
MOUNT_DEAD: Final = _code(
    "mount_dead",
    _WARNING,
    "{error}{obstacle:; it is not mounted again automatically, because }; unmount it with 'umount -l' and "
    "mount it again, or reboot",
    "A mount was evicted, or its FUSE process has ended, and the node does not replace it.",
    subject="mount_point",
)
MOUNT_BEING_REPLACED: Final = _code(
    "mount_being_replaced",
    _WARNING,
    "{error}; {step}",
    "A mount was evicted, or its FUSE process has ended. The node mounts it again by itself.",
    subject="mount_point",
)
MOUNT_GONE: Final = _code(
    "mount_gone",
    _WARNING,
    "'{mount_point}' is not mounted any more; mount it again, or restart ctdbpyd to do without",
    "A mount that worked before a fault has disappeared.",
    "mount that file system, or remove what is served from it; the node then returns by itself",
    subject="mount_point",
)

_section("Event scripts")

SCRIPT_FAILED: Final = _code(
    "script_failed",
    _WARNING,
    "{failure}",
    "An event script has failed or timed out. The words quote the end of its output.",
    subject="script",
)
STARTUP_FAILED: Final = _code(
    "startup_failed",
    _WARNING,
    "cannot start up, trying again in {seconds} s: {because}",
    "The event `startup` has failed. The node repeats it.",
)
SCRIPT_LEFT_OUT: Final = _code(
    "script_left_out",
    _WARNING,
    "enabled, but left out: its 'startup': {failure}",
    "A script that was enabled while the node ran has failed to start. The node keeps trying.",
    subject="script",
)
SERVICES_ENABLED: Final = _code(
    "services_enabled",
    _OK,
    "this new node has enabled {scripts}, and starts them next",
    "A node that joins a cluster with shares or exports sets up their servers by itself.",
    "wait; it ends by itself",
)
NOT_APPLIED: Final = _code(
    "not_applied",
    _ERROR,
    "cannot apply {what}: {error}",
    "A node's server refuses a part of the desired state that the other nodes have accepted.",
    "repair that on the node; it tries again at each health check",
    subject="what",
    cause=Cause.SCRIPT,
)
RECONCILE_FAILED: Final = _code(
    "reconcile_failed",
    _WARNING,
    "cannot bring this node in line with the desired state: {error}",
    "The node may serve an earlier state, and changes of shares, exports or LUNs wait for it.",
    "repair that on the node; it tries again at each health check",
)
GRANT_RUNNING: Final = _code(
    "grant_running",
    _OK,
    "the permissions of {name!r} in the share {share!r} are being changed: {progress}",
    "A grant or a revoke goes through the files. The share's lists have changed already. It goes on without "
    "its command, and on another node if this one is lost.",
    subject="share",
)
GRANT_WAITS: Final = _code(
    "grant_waits",
    _WARNING,
    "the permissions of {name!r} in the share {share!r} cannot be changed yet: {error}",
    "The share's lists have changed, but not all its files. Each node retries at its health checks.",
    "repair the cause; the change then goes on by itself",
    subject="share",
)
GRANT_FAILED: Final = _code(
    "grant_failed",
    _WARNING,
    "the permissions of {name!r} in the share {share!r} are not changed on all files: {error}",
    "A grant or a revoke has ended with an error. The share's lists have changed.",
    "repair the cause, and repeat 'ctdbctl share grant' or 'share revoke' for that name",
    subject="share",
)
SERVICE_DISABLED: Final = _code(
    "service_disabled",
    _ERROR,
    "the desired state needs {script}, but it was disabled by hand",
    "The node keeps its public addresses without that server.",
    "run 'ctdbctl script enable {script}' there; to do without it there, "
    "add it to {option} in script.options",
    subject="script",
    cause=Cause.SCRIPT,
)
SAMBA_NOT_SET_UP: Final = _code(
    "samba_not_set_up",
    _ERROR,
    "smb.conf was changed by hand, and no longer has '{parameter} = yes'",
    "Without these settings smbd does not serve the cluster's shares, "
    "or does not see the other nodes' locks.",
    "run 'ctdbctl share setup'",
    cause=Cause.SCRIPT,
)
SHARE_CHANGED_BY_HAND: Final = _code(
    "share_changed_by_hand",
    _WARNING,
    "by hand, the share {share!r} was {how}",
    "A managed share differs from the desired state. The change stays in effect.",
    "keep that with 'ctdbctl share set' or 'share remove', or undo it with 'ctdbctl apply'",
    subject="share",
)
ACCOUNT_CHANGE_UNDONE: Final = _code(
    "account_change_undone",
    _WARNING,
    "a change by hand was undone: {account} was {how}",
    "A program such as usermod has changed a managed user or group, and the node has restored it. The "
    "warning ends after an hour, or when ctdbctl changes that account.",
    "use '{command}'; otherwise this warning ends within an hour",
    subject="account",
)
DOMAIN_JOINED: Final = _code(
    "domain_joined",
    _OK,
    "this node has just become a member of the domain, and Samba has yet to start",
    "A node that joins a cluster in a domain takes over its membership by itself.",
    "wait; it ends by itself",
)
SCRIPT_WARNING: Final = _code(
    "script_warning",
    _WARNING,
    "{text}",
    "A script of the site has printed a line that begins with `TROUBLE: `.",
)
SCRIPT_ERROR: Final = _code(
    "script_error",
    _ERROR,
    "{text}",
    "A script of the site has printed a line that begins with `TROUBLE: clients cannot work: `.",
    cause=Cause.SCRIPT,
)
SCRIPT_ADVICE: Final = _code(
    "script_advice",
    _OK,
    "{text}",
    "The repair that a script of the site has printed behind `; repair: `.",
    "{text}",
)
SCRIPT_REPORTS_OMITTED: Final = _code(
    "script_reports_omitted",
    _WARNING,
    "event scripts report more problems: see 'ctdbctl script status'",
    "A node sends only the first few reports of its scripts.",
)
SCRIPT_HANGS: Final = _code(
    "script_hangs",
    _WARNING,
    "{script}: its check hangs{because:, }",
    "A health check has been running for 12 s. It has the level of what it waits for.",
    "see the log of that node, which gets the script's stack when the event times out",
    subject="script",
)
SCRIPT_WAITS: Final = _code(
    "script_waits",
    _WARNING,
    "waiting for {what}",
    "What a health check waits for. Clients do not depend on it.",
)
SERVER_HANGS: Final = _code(
    "server_hangs",
    _ERROR,
    "waiting for {server}'s answer",
    "A file server does not answer its health check, so clients probably wait, too.",
    subject="server",
    cause=Cause.SCRIPT,
)
DIRECTORY_HANGS: Final = _code(
    "directory_hangs",
    _ERROR,
    "waiting for {what} '{path}'",
    "The file system of a share, an export or a LUN does not answer.",
    "the file system does not answer: check its servers and their network",
    subject="path",
    cause=Cause.STORAGE,
)
CHECK_CANNOT_RUN: Final = _code(
    "check_cannot_run",
    _WARNING,
    "{error}",
    "An I/O error, or a lack of memory or files, keeps a health check from running; or Ceph refuses the "
    "session for a share without a mount. If that lasts, and the checks of the other nodes run, this node "
    "gives up its addresses until its own do again.",
    "read the kernel's log on that node",
)
CHECK_FAILED: Final = _code(
    "check_failed",
    _WARNING,
    "{error}",
    "A health check has an error of its own. That says nothing about the service, so the node stays healthy.",
)
JOB_FAILED: Final = _code(
    "job_failed",
    _WARNING,
    "the background job '{job}' has failed: {error}",
    "The node's agent retries the job. If it hangs in a file system, the retry waits until that answers.",
    "see the node's log",
)
AGENT_DOWN: Final = _code(
    "agent_down",
    _WARNING,
    "the node's agent does not answer, and no new one has started",
    "Servers, health checks, changes and failover work without the agent, with more CPU time. But this node "
    "takes no snapshots or backups, renews no keytabs, and does not check its domain or its risks.",
    "see the node's log for why the agent does not start; each health check tries again",
)

_section("Shares, exports and their servers")

DIRECTORY_UNREACHABLE: Final = _code(
    "directory_unreachable",
    _WARNING,
    "cannot reach {what} '{path}': {error}{more: }",
    "A directory that is served or watched is missing, or its file system has an error.",
    subject="path",
)
DIRECTORY_UNMOUNTED: Final = _code(
    "directory_unmounted",
    _WARNING,
    "'{mount_point}' is not mounted, which {what} '{path}' needs (see '{source}')",
    "Clients would write to the local disk below the empty mount point.",
    "mount that file system; the node then serves it again by itself",
    subject="path",
)
CONFIGURATION_UNMOUNTED: Final = _code(
    "configuration_unmounted",
    _WARNING,
    "'{mount_point}' is not mounted; {error}",
    "A file system with shares is gone, and the server's configuration cannot be read either.",
    "mount that file system; the node then returns by itself",
    subject="mount_point",
)
SHARE_CLOSED: Final = _code(
    "share_closed",
    _ERROR,
    "{server} has closed {names}: {because}",
    "These shares or exports lack their storage. The node serves the others, and opens these by itself.",
    subject="names",
    cause=Cause.STORAGE,
)
SHARE_READ_ONLY: Final = _code(
    "share_read_only",
    _ERROR,
    "{server} serves {names} only to readers: {because}",
    "The file system of these shares or exports was writable, and has become read-only.",
    subject="names",
    cause=Cause.STORAGE,
)
SHARE_NOT_CLOSED: Final = _code(
    "share_not_closed",
    _WARNING,
    "{because}; {error}",
    "A share or export lacks its storage, and cannot be closed alone. So its whole server is stopped.",
)
SERVER_STOPPED: Final = _code(
    "server_stopped",
    _WARNING,
    "{server} is stopped: {because}",
    "A file server is stopped until its file systems are mounted.",
    subject="server",
)
SERVER_NOT_STARTED: Final = _code(
    "server_not_started",
    _WARNING,
    "{server} is not started: {because}",
    "A file server is started only when its file systems are mounted.",
    subject="server",
)
SERVER_NOT_STOPPED: Final = _code(
    "server_not_stopped",
    _WARNING,
    "{because}; {error}",
    "A file server has lost a file system, and could not be stopped.",
    subject="server",
)
DIRECTORY_READ_ONLY: Final = _code(
    "directory_read_only",
    _WARNING,
    "cannot write to {what} '{path}': its file system is read-only{more: }",
    "A writable share or export lies on a read-only file system.",
    "see the kernel's log for the reason, repair it, and mount it writable again",
    subject="path",
)
FILE_SYSTEM_FULL: Final = _code(
    "file_system_full",
    _ERROR,
    "cannot write to {what} '{path}'{more: }: its file system is full",
    "Clients cannot write. The node stays healthy, because no other node is better.",
    "delete files, or grow it",
    subject="path",
    cause=Cause.STORAGE,
)
QUOTA_FULL: Final = _code(
    "quota_full",
    _WARNING,
    "the quota of {what} '{path}'{more: } is used up",
    "Clients cannot add data there. Other directories of the file system are not affected.",
    "delete files, or raise it with 'ctdbctl share set NAME --quota SIZE', or 'export set'",
    subject="path",
    cause=Cause.STORAGE,
)
QUOTA_NEARLY_FULL: Final = _code(
    "quota_nearly_full",
    _WARNING,
    "the quota of {what} '{path}'{more: } is nearly used up: {percent} % or more is used",
    "The limit is CTDB_SHARE_USAGE_WARNING.",
    "delete files, or raise it with 'ctdbctl share set NAME --quota SIZE', or 'export set'",
    subject="path",
    cause=Cause.STORAGE,
)
SNAPSHOT_FAILED: Final = _code(
    "snapshot_failed",
    _WARNING,
    "the snapshots of {share!r} are behind their schedule: {error}",
    "This node cannot take or delete them. It retries each minute, and so do the other nodes.",
    "repair the cause",
    subject="share",
    cause=Cause.STORAGE,
)
SNAPSHOT_IN_FUTURE: Final = _code(
    "snapshot_in_future",
    _WARNING,
    "a snapshot of {share!r} has a date in the future: '{snapshot}'",
    "A clock is or was wrong, or a user has made it. The schedule neither counts nor deletes it.",
    "check the nodes' clocks, and delete it with rmdir",
    subject="share",
    cause=Cause.STORAGE,
)
FILE_SYSTEM_NEARLY_FULL: Final = _code(
    "file_system_nearly_full",
    _WARNING,
    "the file system of {what} '{path}'{more: } is nearly full: {percent} % or more is used",
    "The limit is CTDB_SHARE_USAGE_WARNING.",
    "delete files, or grow it",
    subject="path",
)
EXPORT_REFUSED: Final = _code(
    "export_refused",
    _ERROR,
    "cannot serve the export directory '{path}': {error}",
    "The NFS server refuses a managed export. The other exports still work.",
    subject="path",
    cause=Cause.STORAGE,
)
NFS_KERBEROS_FAILING: Final = _code(
    "nfs_kerberos_failing",
    _WARNING,
    "cannot keep Kerberos working for NFS: {error}",
    "The node cannot update its keytab, or register the principal, so clients with new tickets may be "
    "refused. In a domain, a node that has no key at all is unhealthy.",
    "repair the cause; see 'ctdbctl domain status'",
)
LUN_NOT_SERVED: Final = _code(
    "lun_not_served",
    _ERROR,
    "a LUN is left out: {error}",
    "Its file is missing or cannot be a disk, or tgtd refuses its target. The other LUNs are still served.",
    "repair that, or remove the LUN; the next health check serves it again",
    subject="file",
    cause=Cause.STORAGE,
)
TARGET_ADDRESS_UNKNOWN: Final = _code(
    "target_address_unknown",
    _ERROR,
    "no node serves the target {target!r}: {address} is not a public address",
    "The address of a managed iSCSI target was removed, or replaced by a restore. Or it belongs to a single "
    "server, which now has another address or further nodes.",
    "add that address with 'ctdbctl ip add', or give the target another one "
    "with 'ctdbctl dump' and 'ctdbctl apply'",
    subject="target",
    cause=Cause.STORAGE,
)
EXPORTS_NOT_APPLIED: Final = _code(
    "exports_not_applied", _WARNING, "{error}", "The node cannot apply the cluster's managed exports."
)
NFS_ACLS_IGNORED: Final = _code(
    "nfs_acls_ignored",
    _WARNING,
    "the export {path!r} can admit users whom an ACL excludes, and refuse others: this NFS-Ganesha ignores "
    "ACLs, such as that of {example!r}",
    "The server goes by a file's mode alone, and gives the file's group all that the ACL's mask allows.",
    "{fix}",
    subject="path",
    risk=Risk.POSSIBLE,
)
NFS_EXPORT_IDS_DIFFER: Final = _code(
    "nfs_export_ids_differ",
    _WARNING,
    "the export {path!r} has {here} here, but {there} on node {peer}",
    "These ids are a part of each file handle. When an address moves between the two nodes, its NFS clients "
    "get stale file handles, and have to mount again.",
    "give the export the same ids in the files of all nodes",
    subject="path",
    risk=Risk.PROVEN,
)
NFS_EXPORT_ON_FUSE: Final = _code(
    "nfs_export_on_fuse",
    _WARNING,
    "the export {path!r} is on a FUSE mount ({kind}), so its clients may get stale file handles after a "
    "failover",
    "A node can open a file of a FUSE mount by its handle only if the FUSE client supports that, and has the "
    "same number for the file as on the other nodes.",
    "on CephFS and GlusterFS, install NFS-Ganesha's FSAL on all nodes, and add the export again; on another "
    "file system, test a move with a client that has a file open",
    subject="path",
    risk=Risk.POSSIBLE,
)
NFS_ACL_MISREAD: Final = _code(
    "nfs_acl_misread",
    _WARNING,
    "this NFS-Ganesha refuses all users in directories that have only a default ACL, such as {example!r}",
    "The FSAL CEPH of NFS-Ganesha 4.3 and 6.5 ignores the mode of such a directory.",
    "run 'setfacl --mask -m m::-,d:m::-' on each such directory, which changes nobody's permissions",
    subject="path",
)
NFS_MODE_IGNORED: Final = _code(
    "nfs_mode_ignored",
    _WARNING,
    "private files of the export {path!r} can be open to other users: this NFS-Ganesha ignores the mode of "
    "a new file below a default ACL, such as that of {example!r}",
    "The FSAL CEPH of NFS-Ganesha 15.13 gives a new file all that its directory's default ACL allows.",
    "unless a share's grants need them, remove the default ACLs: setfacl -R -k {path!r}",
    subject="path",
    risk=Risk.POSSIBLE,
)
NFS_UMASK_IGNORED: Final = _code(
    "nfs_umask_ignored",
    _WARNING,
    "new files of the export {path!r} are open to its group whatever a user's umask says, because it has a "
    "default ACL",
    "Releases up to 0.5 have given such an ACL to the directory of each new export for a group.",
    "unless grants or folders there need default ACLs, run setfacl -R -k {path!r}; the group's members then "
    "need a umask such as 002 to work together",
    subject="path",
    risk=Risk.POSSIBLE,
)
NFS_CACHE_ON: Final = _code(
    "nfs_cache_on",
    _WARNING,
    "NFS clients can overwrite what was written through other nodes, even under a lock, because NFS-Ganesha "
    "answers from its own cache: it lacks {settings}",
    "An export or a setting that was made by hand leaves the server's cache of sizes or names on.",
    "set that in ganesha.conf; then drain each node in turn, restart its ctdbpyd, and resume it",
    risk=Risk.PROVEN,
)
NFS_CACHE_NEEDS_RESTART: Final = _code(
    "nfs_cache_needs_restart",
    _WARNING,
    "NFS clients can see old names and sizes, and lose writes, until NFS-Ganesha is restarted",
    "The server's own cache is off in its configuration, but was on when the server started.",
    "drain each such node in turn, restart its ctdbpyd, and resume it",
    risk=Risk.PROVEN,
)
NFS_WAITERS_SLEEP: Final = _code(
    "nfs_waiters_sleep",
    _WARNING,
    "{problem}",
    "NFS-Ganesha does not notice that a client of another node, or an SMB client, has freed a lock.",
    "{fix}",
    subject="version",
    risk=Risk.POSSIBLE,
)
NFS_LOCKS_AT_RISK: Final = _code(
    "nfs_locks_at_risk",
    _WARNING,
    "{error}",
    "A helper that protects the locks of NFS clients in a failover has a problem.",
)
NFS_LOCK_PATH_BLOCKED: Final = _code(
    "nfs_lock_path_blocked",
    _WARNING,
    "NFSv3 clients get no locks by IPv{version}: forwarded packets get no answer from node {lock_node}",
    "The lock node answers this node, but not the lock traffic that this node forwards for its clients.",
    "let the private network and the nodes' firewalls pass this IP version, with any address and with DSCP",
)
NFS_LOCKS_NOT_FORWARDED: Final = _code(
    "nfs_locks_not_forwarded",
    _WARNING,
    "NFSv3 clients get no locks: this node's firewall drops the calls that it forwards to node {lock_node}",
    "A forward chain of the firewall has dropped a client's connection to the lock node.",
    "accept ports 595 and 599 and their replies in the firewall's forward chain, too",
)
NFS_LOCKS_REFUSED: Final = _code(
    "nfs_locks_refused",
    _OK,
    "NFSv3 locks are refused here, because a router lies between this node and the lock node, {lock_node}",
    "A node of a remote site cannot forward lock traffic through a router. Programs get ENOLCK. Let the "
    "site's clients that need locks mount by NFSv4, or at an address of the main site.",
)
NFS_GRACE_PERIOD: Final = _code(
    "nfs_grace_period",
    _OK,
    "NFS is in a grace period, so new locks and NFSv4 opens wait: {reason}",
    "Clients reclaim their locks after a failover or a restart. It ends when they have, or when they have "
    "stayed away for one and a half leases.",
)
SERVER_CRASHED: Final = _code(
    "server_crashed",
    _WARNING,
    "{server} has crashed; restarts in the last {minutes} minutes: {count}",
    "A server has ended unexpectedly, and was restarted.",
    "see the log of that service; this warning ends by itself",
    subject="server",
)
SERVER_KILLED: Final = _code(
    "server_killed",
    _WARNING,
    "{server} (pid {pid}) did not answer, and was killed",
    "A helper of Samba hung. It is restarted, and its clients register again.",
    subject="server",
)
SAMBA_CONFIGURATION_STALE: Final = _code(
    "samba_configuration_stale",
    _WARNING,
    "cannot read Samba's configuration, an older copy is used: {error}",
    "The health checks use the last smb.conf that could be read.",
)
SHARE_NOT_SYNCED: Final = _code(
    "share_not_synced",
    _WARNING,
    "the continuously available share {share!r} can lose acknowledged writes with a node, because smbd "
    "does not sync them",
    "Persistent handles promise that acknowledged writes survive the loss of a node.",
    "run 'ctdbctl share continuous {share}'",
    subject="share",
    risk=Risk.PROVEN,
)
SHARE_OPEN_IDS_LOCAL: Final = _code(
    "share_open_ids_local",
    _WARNING,
    "the share {share!r} grants durable handles, but no other node can reconnect them, because open ids are "
    "local; run 'ctdbctl share local-open-ids --off'",
    "The share was changed by hand after local open ids were turned on.",
    subject="share",
)
SHARE_LOCKS_UNSHARED: Final = _code(
    "share_locks_unshared",
    _ERROR,
    "the nodes do not see each other's locks on the share {share!r}{more: }: it lacks the VFS module fileid",
    "Its file system has another device number on each node. Clients can overwrite each other's data.",
    "add fileid at the end of its 'vfs objects', and have its clients connect again",
    subject="share",
    cause=Cause.STORAGE,
    risk=Risk.PROVEN,
)
FILE_IDS_DIFFER: Final = _code(
    "file_ids_differ",
    _ERROR,
    "smbd would not see the locks of node {peer}: '{mount_point}' has the file id {here!r} here, "
    "but {there!r} there",
    "The VFS module fileid identifies files by that. The nodes that serve already go on, and a node that "
    "differs from them stops its smbd.",
    "mount it from the same source on all nodes, or see 'ctdbctl share file-ids --help'",
    subject="mount_point",
    cause=Cause.STORAGE,
)
FILE_IDS_CHANGED: Final = _code(
    "file_ids_changed",
    _WARNING,
    "the file ids of '{mount_point}' have to be compared with those of the other nodes",
    "They have changed with a mount or a setting. The next health check of an active node compares them.",
    subject="mount_point",
)
MOUNT_TABLE_MISSING: Final = _code(
    "mount_table_missing",
    _ERROR,
    "'{path}' is missing, and cannot be made: {error}",
    "Samba's module fileid reads it. Without it, the nodes would not see each other's locks.",
    "ln -s ../proc/self/mounts /etc/mtab",
)
SHARES_DIFFER: Final = _code(
    "shares_differ",
    _WARNING,
    "the section {share!r} of smb.conf {how}",
    "What a client gets depends on the address that it uses, and changes in a failover.",
    "make smb.conf the same on all nodes",
    subject="share",
)
USERS_DIFFER: Final = _code(
    "users_differ",
    _WARNING,
    "the SMB user {user!r} has {here} here, but {there} on node {peer}",
    "At some addresses this user is refused, or has other rights. A node that lacks the account gets no "
    "first address while a healthy node has it.",
    "run 'ctdbctl user adopt' on a node that has the right account, or disable the user with 'smbpasswd -d'",
    subject="user",
)
DOMAIN_USERS_DIFFER: Final = _code(
    "domain_users_differ",
    _WARNING,
    "the group Domain Users has {here} here, but {there} on node {peer}",
    "At some addresses the domain's users are refused, or have other rights.",
    "on all nodes, install libnss-winbind, name winbind in nsswitch.conf, and use the same 'idmap config'",
)
HOST_NAME_HANGS: Final = _code(
    "host_name_hangs",
    _WARNING,
    "logins wait or fail, because DNS does not answer for this host's name {name!r}",
    "smbd resolves the host's name for each login by NTLM.",
    "add the name to /etc/hosts, or repair DNS",
)
SMBD_NOT_LISTENING: Final = _code(
    "smbd_not_listening",
    _WARNING,
    "smbd does not listen at {addresses}: change 'interfaces' or 'bind interfaces only' in smb.conf, or "
    "list public addresses that are not for SMB in {option}",
    "SMB clients cannot use these public addresses.",
)

_section("The domain")

DOMAIN_UNREACHABLE: Final = _code(
    "domain_unreachable",
    _ERROR,
    "domain logins fail: no domain controller of {realm} answers",
    "Domain users cannot log in on this node.",
    "check DNS and the network",
    subject="realm",
    cause=Cause.DOMAIN,
)
DOMAIN_CLOCK_SKEW: Final = _code(
    "domain_clock_skew",
    _ERROR,
    "domain logins fail: {error}",
    "Kerberos refuses tickets if the clocks differ by more than five minutes.",
    "set up NTP",
    subject="realm",
    cause=Cause.DOMAIN,
)
DOMAIN_TRUST_BROKEN: Final = _code(
    "domain_trust_broken",
    _ERROR,
    "domain logins fail: the trust is broken, {realm} rejects the machine account",
    "The computer account was deleted or reset.",
    "{command}",
    subject="realm",
    cause=Cause.DOMAIN,
)
DOMAIN_DISCONNECTED: Final = _code(
    "domain_disconnected",
    _ERROR,
    "domain logins fail: winbindd is not connected to a domain controller of {realm}",
    "A domain controller answers, but winbindd has no connection to one.",
    subject="realm",
    cause=Cause.DOMAIN,
)
DOMAIN_NOT_LOCATED: Final = _code(
    "domain_not_located",
    _WARNING,
    "cannot locate a domain controller of {realm}",
    "winbindd is still connected, but could not find another controller.",
    "check DNS",
    subject="realm",
)
DOMAIN_AWAITED: Final = _code(
    "domain_awaited",
    _OK,
    "this node takes addresses only in a failover, until its winbindd has reached a domain controller",
    "winbindd has reached none since it has started. Clients that come to this node would wait for it, and "
    "NFS clients could lose their locks.",
    "none is needed; 'ctdbctl ip distribute --now' moves addresses there anyway",
)
DOMAIN_GROUPS_STALE: Final = _code(
    "domain_groups_stale",
    _WARNING,
    "for {count} domain users, NFS has the groups of their last SMB login at this node; first {error}",
    "The node cannot read their groups from a controller, as behind a one-way trust. So it keeps what it "
    "has, and a change of their groups counts here only with their next login.",
    "if the controller hides the groups, add the cluster's account to 'Windows Authorization Access Group'",
    risk=Risk.POSSIBLE,
)
ACCOUNT_GONE: Final = _code(
    "account_gone",
    _WARNING,
    "the share {share!r} names '{name}', which the domain does not have",
    "The account was deleted, or its domain does not answer. A new account with that name gets no access by "
    "this entry, but is refused by it.",
    "take it out with 'ctdbctl share revoke' or 'share set'",
    subject="share",
)
DOMAIN_DNS_FAILING: Final = _code(
    "domain_dns_failing",
    _WARNING,
    "cannot register {name} in DNS: {error}",
    "The cluster's name may lead to old addresses.",
    "if another account owns that name, delete it from DNS and join again",
    subject="name",
)
DOMAIN_SETTINGS_FAILING: Final = _code(
    "domain_settings_failing",
    _WARNING,
    "cannot apply the cluster's domain settings: {error}",
    "The node cannot follow the cluster's domain membership.",
)
KEYTABS_FAILING: Final = _code(
    "keytabs_failing",
    _WARNING,
    "cannot update the keytabs: {error}",
    "Services that use a keytab fail after the next change of the machine password.",
)

_section("Alerts")

ALERT_NOT_DELIVERED: Final = _code(
    "alert_not_delivered",
    _WARNING,
    "alerts cannot be delivered to the receiver {receiver!r}",
    "The nodes retry in turn. The receiver then hears of the conditions that still hold, and of this one.",
    "'ctdbctl alert test {receiver}' says why",
    subject="receiver",
)
ALERT_WITHOUT_URL: Final = _code(
    "alert_without_url",
    _WARNING,
    "the receiver {receiver!r} has no URL, so it gets no alerts",
    "The receiver comes from a dump, or from a backup without secrets.",
    "give it with 'ctdbctl alert add {receiver}'",
    subject="receiver",
)

_section("The web UI")

WEB_UI_NOT_SERVED: Final = _code(
    "web_ui_not_served",
    _WARNING,
    "the web UI is not served on port {port}{error:: }",
    "'ctdbctl page --open' is in force, but this node's ctdbpy-api does not listen. Another program may have "
    "the port, or the server may still be that of an older release.",
    "see 'journalctl -u ctdbpy-api' on that node, and restart that unit",
)

_section("The host")

DISK_USAGE_HIGH: Final = _code(
    "disk_usage_high",
    _WARNING,
    "file system '{path}' is at {percent} % or more",
    "A file system in CTDB_MONITOR_FILESYSTEM_USAGE is above its limit for a warning.",
    "free some space on that file system",
    subject="path",
)
RESOURCE_USAGE_HIGH: Final = _code(
    "resource_usage_high",
    _WARNING,
    "{resource} is at {percent} % or more",
    "The use of memory or swap is above its limit for a warning.",
    subject="resource",
)
RESOURCES_EXHAUSTED: Final = _code(
    "resources_exhausted",
    _WARNING,
    "{errors}",
    "A file system or the memory is above the limit that makes the node unhealthy, or cannot be measured.",
    "free some space or memory on that node",
)
BACKUP_FAILING: Final = _code(
    "backup_failing", _WARNING, "{error}", "The scheduled backup of the persistent databases has failed."
)
NIGHTLY_BACKUP_FAILED: Final = _code(
    "nightly_backup_failed",
    _WARNING,
    "the nightly backup fails: {error}",
    "A node cannot use the options, the directory or the key, or the last attempt has failed. The nodes "
    "retry a failed attempt each hour.",
)
NIGHTLY_BACKUP_INCOMPLETE: Final = _code(
    "nightly_backup_incomplete",
    _WARNING,
    "the nightly backup lacks {missing}",
    "The backup is kept as `.partial.tar.gz`, and replaces no complete one. The nodes retry each hour.",
)
NIGHTLY_BACKUP_MISSED: Final = _code(
    "nightly_backup_missed",
    _WARNING,
    "the nightly backup was missed: node {maker} has begun it, and has not finished",
    "That node was lost or restarted meanwhile, or its job hangs. The nodes retry after an hour.",
    "see the log of node {maker}",
)
CLOSED_FOR_MOVE: Final = _code(
    "closed_for_move",
    _WARNING,
    "the shares, exports and LUNs in {paths} are closed, because their files are being moved",
    "`ctdbctl move-files` closes them for its last copy. If it was killed, they stay closed, so that no "
    "write is lost.",
    "unless it still runs, repeat 'ctdbctl move-files {arguments}'",
)
CONFIGURATION_ERRORS: Final = _code(
    "configuration_errors",
    _WARNING,
    "{errors}",
    "The daemon has started although its configuration has errors.",
    "'ctdbctl config check' shows more",
)
CONFIGURATION_ROLLED_BACK: Final = _code(
    "configuration_rolled_back",
    _WARNING,
    "{what}",
    "A change of the configuration was not confirmed, so the node has returned to the one before.",
)

_section("Checks of the configuration")

SETTING_INVALID: Final = _code(
    "setting_invalid",
    _ERROR,
    "{problem}",
    "A file, or a value in it, is wrong or does not fit this host. The words name the file and the line.",
)
SETTING_IGNORED: Final = _code(
    "setting_ignored",
    _ERROR,
    "{problem}",
    "The daemon starts in spite of this line, but does not do what it says.",
)
UNUSED_FILE_EDITED: Final = _code(
    "unused_file_edited",
    _WARNING,
    "'{path}' was changed after '{cluster_file}', but the daemon reads only the latter",
    "An administrator, or a role that was written for ctdbd, has edited one of upstream's files. Since this "
    "node has a cluster.yaml, that has no effect.",
    "make the change with ctdbctl, remove that file, and take the step out of the role",
    subject="path",
    risk=Risk.PROVEN,
)
SETTING_DOUBTFUL: Final = _code(
    "setting_doubtful",
    _WARNING,
    "{problem}",
    "A value is valid, but probably not what was meant, or it endangers the service.",
)
LOCK_DIRECTORY_NOT_SHARED: Final = _code(
    "lock_directory_not_shared",
    _ERROR,
    "it does not see a file that another node has just made in '{path}': mount the cluster file system there",
    "The directory of the cluster lock is not the same on all hosts.",
    subject="path",
)
LOCK_DIRECTORY_UNUSABLE: Final = _code(
    "lock_directory_unusable",
    _ERROR,
    "it cannot lock a file in '{path}': {error}",
    "The directory of the cluster lock does not support locks.",
    subject="path",
)
LOCKS_NOT_SHARED: Final = _code(
    "locks_not_shared",
    _ERROR,
    "it got a lock in '{path}' that another node holds: the file system there has no locks between hosts",
    "Two nodes could both hold the cluster lock.",
    "turn them on (mount options, lock service), or have a majority without a lock",
    subject="path",
)
PORT_IN_USE: Final = _code(
    "port_in_use",
    _ERROR,
    "{protocol} port {port} of {address} is not free: {error}",
    "Another program has the daemon's port.",
    "'ss -lnp' names the program that has it: stop it",
    subject="port",
)
ADDRESS_ALREADY_ASSIGNED: Final = _code(
    "address_already_assigned",
    _ERROR,
    "public address {address} is on '{interface}' already",
    "Only the cluster may assign a public address.",
    "remove it from the host's network configuration, then run 'ip address del {address}/{prefix} dev "
    "{interface}'",
    subject="address",
)
PRIVATE_ADDRESS_MISSING: Final = _code(
    "private_address_missing",
    _ERROR,
    "{place}: this host has none of the addresses {addresses}",
    "The host is not in its own nodes file.",
    "is the private network up, is it the nodes file of this cluster?",
)
FIREWALL_BLOCKS: Final = _code(
    "firewall_blocks",
    _ERROR,
    "{problem}",
    "A rule of this host's firewall blocks other nodes. The words name the rule, and a command that opens "
    "the port.",
)
WEB_UI_BLOCKED: Final = _code(
    "web_ui_blocked",
    _WARNING,
    "the firewall of this host blocks the web UI's TCP port {port}: {rule}",
    "ctdbpy-api listens on the network, but no other host can connect. The words name the rule, and a "
    "command that opens the port.",
)
PAUSE_TOLERANCE_LOW: Final = _code(
    "pause_tolerance_low",
    _WARNING,
    "a node counts as lost after a pause of {tolerance} s: KeepaliveInterval and KeepaliveLimit ask for "
    "{wanted} s, but heartbeats decide",
    "The tunables of ctdbd ask for more patience than PauseTolerance gives.",
    "{command}",
)
SECRET_HAS_SPACES: Final = _code(
    "secret_has_spaces",
    _WARNING,
    "the {secret} in '{path}' begins or ends with a space, which counts as a part of it",
    "A password of a fence device looks mistyped.",
    subject="path",
)
DAMAGED_COPIES_LEFT: Final = _code(
    "damaged_copies_left",
    _WARNING,
    "{count} damaged copies of databases take {size} MB, for example '{path}'",
    "The daemon has put damaged databases aside. They may hold records that no other copy has.",
    "remove them when 'ctdbctl db status' shows that these databases are healthy",
    subject="path",
)
NO_SCRIPT_ENABLED: Final = _code(
    "no_script_enabled",
    _WARNING,
    "no event script is enabled, so this node counts as healthy even if its services fail",
    "Only event scripts check the services of a node.",
    "choose from 'ctdbctl script list', and run 'ctdbctl script enable NAME'",
)
SCRIPT_MISSING: Final = _code(
    "script_missing",
    _WARNING,
    "event script '{script}' is enabled, but does not exist: '{path}' is a link to '{target}'; it counts "
    "as disabled: install its package again, or run 'ctdbctl script disable {script}'",
    "The package of an enabled script was removed.",
    subject="script",
)
SCRIPT_NOT_EVERYWHERE: Final = _code(
    "script_not_everywhere",
    _WARNING,
    "{lacking:nodes}: {script} does not run, unlike on {having:nodes}, so clients lose that service in a "
    "failover",
    "A node can take an address without running the service that its clients use.",
    "run 'ctdbctl script enable {script}' there",
    subject="script",
    risk=Risk.POSSIBLE,
)
CEPH_FUSE_PAGE_CACHE: Final = _code(
    "ceph_fuse_page_cache",
    _WARNING,
    "ceph-fuse uses the page cache at '{mount_point}', so clients can read old data under a lock",
    "ceph-fuse does not drop the kernel's cached pages when another node has written.",
    "on all nodes, add 'ceph.fuse_disable_pagecache=true' to the mount's options in /etc/fstab, and mount "
    "it again",
    subject="mount_point",
    risk=Risk.PROVEN,
)
CEPH_FUSE_FEW_THREADS: Final = _code(
    "ceph_fuse_few_threads",
    _WARNING,
    "ceph-fuse has only {count} threads at '{mount_point}', so calls that wait for a lost node can stall "
    "all others",
    "Each call that waits for another CephFS client takes one thread. When all are taken, clients of this "
    "node also wait for files that the lost node has never used.",
    "on all nodes, add 'max_threads=1000' to the mount's options in /etc/fstab, and mount it again",
    subject="mount_point",
    risk=Risk.POSSIBLE,
)
CEPH_EVICTION_RESTARTS_MDS: Final = _code(
    "ceph_eviction_restarts_mds",
    _WARNING,
    "a failover may have to restart the MDS, because an eviction can crash that of Ceph {release}",
    "This MDS crashes if it closes a session whose stat waits. If such a stat cannot end, the storage driver "
    "restarts the MDS first. All clients of the file system then wait until it is back.",
    "accept this risk, or forbid the restart with restart_mds=no in 'storage driver'; no release of Ceph 19 "
    "to 21 is known to have the whole repair",
    subject="release",
    risk=Risk.POSSIBLE,
)
CEPH_EVICTION_MAY_FAIL: Final = _code(
    "ceph_eviction_may_fail",
    _WARNING,
    "a failover may have to wait for Ceph's own timeout, because an eviction can crash the MDS of Ceph "
    "{release}, and the storage driver must not restart it",
    "This MDS crashes if it closes a session whose stat waits. With restart_mds=no, the storage driver "
    "leaves such a session to Ceph. The MDS can still crash when Ceph's own timeout closes the session.",
    "accept this risk and keep a standby MDS, or remove restart_mds=no from 'storage driver'",
    subject="release",
    risk=Risk.POSSIBLE,
)
O2CB_INVALID: Final = _code(
    "o2cb_invalid",
    _ERROR,
    "{problem}",
    "With these files of o2cb, the host cannot mount OCFS2.",
    "see 'ctdbctl o2cb --help'",
    subject="problem",
    risk=Risk.POSSIBLE,
)
O2CB_DOUBTFUL: Final = _code(
    "o2cb_doubtful",
    _WARNING,
    "{problem}",
    "With these settings of o2cb or of the kernel, a fault costs more than it has to.",
)
FENCING_OWNER_UNCLEAR: Final = _code(
    "fencing_owner_unclear",
    _ERROR,
    "fence: {problem}",
    "Either ctdbpyd or Pacemaker has to decide which nodes are fenced, and not both.",
    "leave fencing to one of the two",
    subject="problem",
    risk=Risk.POSSIBLE,
)
CLOCK_SKEW: Final = _code(
    "clock_skew",
    _WARNING,
    "{host}: its clock is {seconds} s {direction} {reference}'s",
    "File times and logs are confusing, and Kerberos fails at five minutes.",
    "run NTP on all nodes",
    subject="host",
)
VERSIONS_DIFFER: Final = _code(
    "versions_differ",
    _WARNING,
    "{component} differs: {versions}",
    "The hosts have different versions of a program.",
    "update all nodes to the same version",
    subject="component",
)
LINK_MISSING: Final = _code(
    "link_missing",
    _ERROR,
    "node {peer}: this node has no link to it: {diagnosis}",
    "The words say what a connection to the node's port has shown.",
    subject="peer",
)
LINK_MISSING_ELSEWHERE: Final = _code(
    "link_missing_elsewhere",
    _ERROR,
    "node {node}: it has no link to node {peer} ({address}), this node has",
    "Two other nodes do not reach each other.",
    "look for a firewall or a cable: run 'ctdbctl config check' on node {node}",
    subject="peer",
)
NODE_NOT_ANSWERING: Final = _code(
    "node_not_answering",
    _ERROR,
    "node {node}: does not answer within {seconds} s",
    "A connected node has not reported its configuration.",
)
NODE_NOT_CHECKED: Final = _code(
    "node_not_checked",
    _WARNING,
    "node {node}: its configuration is not known: its daemon is not ctdbpyd, or is older",
    "The node cannot report its configuration.",
)
NODES_NOT_ASKED: Final = _code(
    "nodes_not_asked",
    _WARNING,
    "the other nodes were not asked: {error}",
    "Without a running daemon, only this host is checked.",
)
FILES_NOT_LOADED: Final = _code(
    "files_not_loaded",
    _WARNING,
    "node {node}: its files differ from what it runs with: {changes}",
    "The node's files were edited, and it has not loaded them.",
)
RESTART_PENDING: Final = _code(
    "restart_pending",
    _WARNING,
    "a change of {settings} waits for a restart",
    "The node's files have a new value, and its daemon still runs with the old one.",
    "drain each such node in turn, restart its ctdbpyd, and resume it; for another cluster lock, port or "
    "transport, restart all nodes together",
    risk=Risk.POSSIBLE,
)
SETTINGS_DIFFER: Final = _code(
    "settings_differ",
    _ERROR,
    "nodes {verb} a different {setting}: {values}",
    "This setting has to be the same on all nodes.",
    "make it the same on all nodes",
    subject="setting",
    risk=Risk.POSSIBLE,
)
ADDRESS_PREFIXES_DIFFER: Final = _code(
    "address_prefixes_differ",
    _ERROR,
    "public address {address} has different prefix lengths: {values}",
    "The nodes disagree on the network of an address.",
    subject="address",
)
ADDRESS_IS_PRIVATE: Final = _code(
    "address_is_private",
    _ERROR,
    "public address {address} is the private address of node {peer}",
    "A private address must never move.",
    subject="address",
)
ADDRESS_WITHOUT_FAILOVER: Final = _code(
    "address_without_failover",
    _WARNING,
    "only one node may host {addresses}: no other node can take over when it fails",
    "Clients of these addresses depend on one node.",
)
FOLDER_OPENED: Final = _code(
    "folder_opened",
    _WARNING,
    "{path!r} in the share {share!r} is closed to some users of its parent, but {names} can enter it",
    "'share grant' and '--guest' of releases 0.4 and 0.5 have opened such folders unasked. A folder looks "
    "the same if it has inherited a grant, and was closed only by its mode and its group.",
    "to close it, run 'ctdbctl share revoke' and then 'share grant' for each name; if it is meant to be "
    "open, repeat the grant with --include-closed, which opens all closed folders",
    subject="path",
)
FOLDERS_NOT_SEARCHED: Final = _code(
    "folders_not_searched",
    _WARNING,
    "cannot look for closed folders that a grant has opened: {error}",
    "The search has 10 s for the first three levels of all shares with grants, and uses the rest of that "
    "time for deeper folders. The file system hangs or is slow, or these levels are very large.",
    "repeat the check, or ask 'ctdbctl share access' about the folders that have to be closed",
)

_section("Standing risks")

SPLIT_BRAIN_POSSIBLE: Final = _code(
    "split_brain_possible",
    _WARNING,
    "nothing prevents split brain",
    "If the nodes lose each other, all go on serving, and hold the same addresses.",
    "set '[cluster] cluster lock', or from three nodes up '[cluster] quorum = majority'",
    risk=Risk.POSSIBLE,
)
SECRET_READABLE: Final = _code(
    "secret_readable",
    _WARNING,
    "every user of this host can read '{path}', which may contain a password",
    "The cluster file has a fence command with arguments, or an option that is named like a secret.",
    "run chmod 640 on it",
    subject="path",
    risk=Risk.POSSIBLE,
)
FENCE_SECRET_UNREADABLE: Final = _code(
    "fence_secret_unreadable",
    _WARNING,
    "{error}",
    "If this node leads, it cannot fence a lost one, and the cluster waits.",
    "copy that file from another node, or write the password of the device into it",
    subject="path",
    risk=Risk.POSSIBLE,
)
MOUNT_OPTION_UNSAFE: Final = _code(
    "mount_option_unsafe",
    _WARNING,
    "'{mount_point}' is mounted {how}, so {effect}",
    "The manual demands other options for this kind of file system.",
    "change that in /etc/fstab, and mount it again on one drained node at a time",
    subject="mount_point",
    risk=Risk.PROVEN,
)
VOLUME_OPTION_UNSAFE: Final = _code(
    "volume_option_unsafe",
    _WARNING,
    "the GlusterFS volume {volume!r} caches, so clients can read old data under a lock, and lose writes",
    "The volume lacks options that the manual demands.",
    "run 'gluster volume set {volume} {options}'",
    subject="volume",
    risk=Risk.PROVEN,
)
LOCATION_DIFFERS: Final = _code(
    "location_differs",
    _WARNING,
    "'{path}' is on {here} here, but on {there} on node {peer}",
    "The directory of a share, an export or a LUN has another file system, another path in it, or another "
    "kind of client. What a client writes may be missing at other addresses.",
    "mount the same on all nodes",
    subject="path",
    risk=Risk.PROVEN,
)
SNAPSHOTS_UNPROTECTED: Final = _code(
    "snapshots_unprotected",
    _WARNING,
    "each user who can write to a share on '{mount_point}' can delete its snapshots, by NFS or on a node",
    "Whatever damages that user's files can also remove their Previous Versions.",
    "on a Ceph host, run 'ceph config set mds mds_snap_max_uid 0'",
    subject="mount_point",
    risk=Risk.PROVEN,
)
FILE_ID_MISSING: Final = _code(
    "file_id_missing",
    _WARNING,
    "the share {share!r} lacks 'fileid' in 'vfs objects': the nodes see each other's locks only while "
    "'{mount_point}' happens to have the same device number on all",
    "The kernel picks that number at each mount.",
    "add fileid at the end of its 'vfs objects', and have its clients connect again",
    subject="mount_point",
    risk=Risk.POSSIBLE,
)
FILE_ID_UNSTABLE: Final = _code(
    "file_id_unstable",
    _WARNING,
    "the file ids of '{mount_point}' depend on the mount's source, which can change at the next mount",
    "A node that mounts it from another list of servers, or by another device name, stops its smbd.",
    "run 'ctdbctl share file-ids {mount_point}'; in shares by hand, set 'fileid:algorithm = fsid'; "
    "both restart smbd",
    subject="mount_point",
    risk=Risk.POSSIBLE,
)
FILE_IDS_COLLIDE: Final = _code(
    "file_ids_collide",
    _WARNING,
    "'{mount_point}' and '{other}' have the same file ids, so an open file in one can block a file in the "
    "other",
    "All mounts of ceph-fuse have the same source, and all FUSE mounts have the same fsid.",
    "run 'ctdbctl share file-ids {mount_point} --algorithm {algorithm}'",
    subject="mount_point",
    risk=Risk.POSSIBLE,
)
SHARE_LOCKS_HIDDEN: Final = _code(
    "share_locks_hidden",
    _WARNING,
    "the NFS export '{path}' has files of the share {share!r}: with 'posix locking = no', NFS and SMB "
    "clients can lock the same range",
    "smbd does not pass the share's locks on to the file system.",
    "set 'posix locking = yes', or serve these files by one protocol only",
    subject="share",
    risk=Risk.PROVEN,
)
SHARE_LOCKS_NOT_PASSED: Final = _code(
    "share_locks_not_passed",
    _WARNING,
    "the NFS export '{path}' has files of the share {share!r}: with vfs_{module}, NFS and SMB clients can "
    "lock the same range",
    "Samba's modules for CephFS do not pass locks on to Ceph, whatever 'posix locking' says.",
    "share these files through a mount, or serve them by one protocol only",
    subject="share",
    risk=Risk.PROVEN,
)
SHARE_IDS_SPLIT: Final = _code(
    "share_ids_split",
    _ERROR,
    "the shares {share!r} and {other!r} have files in common, but do not see each other's locks: only the "
    "first uses vfs_{module}",
    "A file has another id through a mount than through Samba's modules for CephFS. Two clients can open it "
    "exclusively, and overwrite each other's data.",
    "remove one of the shares, and add it again with the same client as the other",
    subject="share",
    cause=Cause.STORAGE,
    risk=Risk.PROVEN,
)
DIRECT_FILE_IDS_COLLIDE: Final = _code(
    "direct_file_ids_collide",
    _WARNING,
    "the shares {share!r} and {other!r} lie in different file systems with the same file ids, so an open "
    "file in one can block a file in the other",
    "Samba's modules for CephFS give all file systems the same device number.",
    "serve all but one of these file systems through mounts",
    subject="share",
    risk=Risk.POSSIBLE,
)
CEPH_NEW_CRASHES_MDS: Final = _code(
    "ceph_new_crashes_mds",
    _WARNING,
    "the share {share!r} uses vfs_ceph_new, whose clients can crash Ceph's MDS with Samba 4.25 and later",
    "With Samba 4.25.4, the first connection ends the MDS of Ceph 18.2.7, and then its standby. All clients "
    "of the file system wait. Later releases of Ceph were not tried.",
    "use the module 'ceph', or try your releases on a test cluster first",
    subject="share",
    risk=Risk.POSSIBLE,
)
SHARE_NOT_CONTINUOUS: Final = _code(
    "share_not_continuous",
    _WARNING,
    "the continuously available share {share!r} needs {settings}",
    "Its clients can lose their open files in a failover.",
    "'ctdbctl share continuous' sets that up",
    subject="share",
    risk=Risk.POSSIBLE,
)
SHARE_CHANGED_BY_ADOPTION: Final = _code(
    "share_changed_by_adoption",
    _WARNING,
    "clients may get the share {share!r} differently since its adoption: {reason}",
    "Release 0.4 has moved the section to the registry in spite of that, or the cause is newer. The registry "
    "overrides all files, and gets the defaults that they have set last.",
    "remove the cause, or put the section back as 'Adopt a share' in docs/how-to/shares.md says",
    subject="share",
    risk=Risk.POSSIBLE,
)
SHARE_HAS_INCLUDE: Final = _code(
    "share_has_include",
    _WARNING,
    "the share {share!r} includes '{path}', which can override its settings",
    "That file is no part of the desired state, so 'dump' lacks it, and it can differ between nodes.",
    "give its parameters with 'ctdbctl share set --option', and run 'net conf delincludes'",
    subject="share",
    risk=Risk.POSSIBLE,
)
SHARE_PROGRAM_MISSING: Final = _code(
    "share_program_missing",
    _WARNING,
    "Samba's configuration names the program '{path}', which this host lacks",
    "Clients may be refused, or miss what that program prepares.",
    "install it, or copy it from another node",
    subject="path",
    risk=Risk.POSSIBLE,
)
SHARE_MODULE_MISSING: Final = _code(
    "share_module_missing",
    _WARNING,
    "smbd cannot serve the share {share!r}: this host lacks the VFS module {module!r}",
    "smbd refuses that share's clients. The node's addresses leave it if another node has the module.",
    "install the package with that module, such as samba-vfs-modules or samba-vfs-ceph",
    subject="share",
)
NFS_FSAL_MISSING: Final = _code(
    "nfs_fsal_missing",
    _WARNING,
    "an export needs NFS-Ganesha's FSAL {fsal}, which is not installed",
    "A server that has loaded it earlier goes on, but loses those exports at its next start.",
    "install {package}",
    subject="fsal",
    risk=Risk.PROVEN,
)
NFS_UNITS_NOTIFY: Final = _code(
    "nfs_units_notify",
    _WARNING,
    "these units are not masked, and can tell NFS clients to reclaim their locks: {units}",
    "Only the cluster may notify clients. A node masks them itself unless its server was set up by hand.",
    "run 'systemctl mask {units}' there",
    risk=Risk.POSSIBLE,
)
NFS_SETTING_LOSES_LOCKS: Final = _code(
    "nfs_setting_loses_locks",
    _WARNING,
    "{problem}",
    "With a setting of this node, NFS clients lose their locks in a failover, or two get the same lock.",
    "{fix}",
    subject="setting",
    risk=Risk.PROVEN,
)
NFS_SERVER_FAULTY: Final = _code(
    "nfs_server_faulty",
    _WARNING,
    "{problem}",
    "This release of NFS-Ganesha has a known fault that affects the exports.",
    "{fix}",
    subject="fault",
    risk=Risk.POSSIBLE,
)
BRANCH_CACHE_STALE: Final = _code(
    "branch_cache_stale",
    _WARNING,
    "branch caches can show old data for an hour, because NFS-Ganesha answers from its own cache",
    "This host reports changes to branch caches, but its NFS server may not have seen them yet.",
    "set {setting}",
    subject="setting",
    risk=Risk.POSSIBLE,
)
GRANT_EXPIRING: Final = _code(
    "grant_expiring",
    _WARNING,
    "the API grant {name!r} ends on {date}",
    "Its holder is refused from then on.",
    "grant the role again with 'ctdbctl api grant', and replace the holder's file",
    subject="name",
    risk=Risk.POSSIBLE,
)
CERTIFICATE_EXPIRING: Final = _code(
    "certificate_expiring",
    _WARNING,
    "the certificate of {name} ends on {date}",
    "Browsers or API clients refuse it from then on.",
    "{fix}",
    subject="name",
    risk=Risk.POSSIBLE,
)
RISKS_NOT_CHECKED: Final = _code(
    "risks_not_checked",
    _WARNING,
    "cannot check for all risks: {error}",
    "The risks that this node has found earlier stay. It retries after a minute, and then less often.",
    "run 'ctdbctl config check' on that node",
    risk=Risk.POSSIBLE,
)

#: What a node reports although nothing is wrong. A script that waits for the verdict OK has to go on.
NOTES: Final = frozenset(
    {
        FAILBACK_WAITS,
        CLIENTS_FORWARDED,
        DRAIN_WAITS,
        GRANT_RUNNING,
        DOMAIN_AWAITED,
        NFS_LOCKS_REFUSED,
        NFS_GRACE_PERIOD,
    }
)

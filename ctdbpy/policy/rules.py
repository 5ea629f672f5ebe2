# SPDX-License-Identifier: GPL-3.0-or-later
"""The policy: everything that the cluster does by itself, with its evidence, delay, scope and end.

The code that collects an action's evidence takes the delay and the limits from here, and asks
`AppliedRules` whether to act. Leases, fences and recoveries have timeouts of their own, which are part of
their evidence.

`python -m ctdbpy.policy.manual` prints docs/reference/policy.md from this file. Each look-alike has a test,
which tests/tidy/look_alikes.txt names.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.policy.rule import Purpose, Rule, Scope

#: Another node with the same fault reports it within this time.
REPORT_S: Final = 6.0

# -- for a better service --------------------------------------------------------------------------

MOVE_FOR_HEALTH: Final = Rule(
    purpose=Purpose.AVAILABILITY,
    scope=Scope.NODE,
    step="Its addresses [move to a better node](../concepts/failover.md)",
    evidence="it is unhealthy, and a new check of that node finds "
    "[fewer faults](../internals/allocation.md#a-fault-of-all-nodes), or it passes the probe of the part "
    "that has failed",
    end="it is healthy again, and gets its addresses back",
    look_alike="all nodes share the fault, but check at different times",
)
MOVE_FOR_CARRIER: Final = Rule(
    purpose=Purpose.AVAILABILITY,
    scope=Scope.ADDRESS,
    step="It moves to a node with a link",
    evidence="its interfaces have no carrier, while another node could serve it",
    adds_tolerance=True,
    end="the carrier is back, and the address with it",
    look_alike="the network is restarted, or the ports of a switch return one after the other",
)
BAN_FOR_PART: Final = Rule(
    purpose=Purpose.AVAILABILITY,
    scope=Scope.NODE,
    step="It is banned, and its smbd processes are killed. For its storage, it is also evicted",
    evidence="[it alone fails](failover.md#parts-of-a-node) the probe of its "
    "storage, disk or private link, which holds up the clients of all nodes",
    delay_s=REPORT_S,
    adds_tolerance=True,
    end="the part has worked for {recovered_s}, and twice as long after each relapse. "
    "An evicted node mounts again",
    look_alike="the storage stalls for all nodes, and only the busiest one notices",
    limits={"recovered_s": 10},
)
BAN_FOR_PAUSES: Final = Rule(
    purpose=Purpose.AVAILABILITY,
    scope=Scope.NODE,
    step="It is banned",
    evidence="its host keeps pausing, several times in {window_s}, while the other nodes are prompt",
    delay_s=180.0,
    end="as a ban for its link",
    look_alike="a snapshot or a live migration pauses a virtual machine a few times",
    limits={"window_s": 15},
)
KILL_RECORD_HOLDER: Final = Rule(
    purpose=Purpose.AVAILABILITY,
    scope=Scope.PROCESS,
    step="A client of the daemon is killed",
    evidence="it does nothing while [others wait for its "
    "record](../decisions/023-each-database-serves-when-it-is-rebuilt.md#without-a-recovery), for "
    "{wait_min_s} at least",
    delay_s=10.0,
    adds_tolerance=True,
    end="at once: its SMB client reconnects",
    look_alike="it waits for the storage, for the daemon or for a CPU",
    limits={"wait_min_s": 20},
)

# -- so that the other nodes can go on -------------------------------------------------------------

BAN_FOR_CUT_LINK: Final = Rule(
    purpose=Purpose.FAILOVER,
    scope=Scope.NODE,
    step="One of two nodes is banned",
    evidence="they [cannot reach each other](failover.md#when-one-link-is-cut), or a nodes file "
    "lacks one of them. They get up to {grace_s} to connect",
    end="they reach each other; after repeated cuts, for {hold_s} to {hold_max_s}",
    look_alike="their link is silent within `PauseTolerance`",
    limits={"grace_s": 2, "hold_s": 5, "hold_max_s": 60},
)
BAN_FOR_DRAINED_MAJORITY: Final = Rule(
    purpose=Purpose.FAILOVER,
    scope=Scope.NODE,
    step="All nodes but the leader are banned",
    evidence="the [majority](../concepts/quorum.md#a-majority) needs drained nodes, or the arbiter",
    end="enough nodes are resumed or started",
    look_alike="a node is stopped because it shuts down",
)
BAN_FOR_FAILURES: Final = Rule(
    purpose=Purpose.FAILOVER,
    scope=Scope.NODE,
    step="It is banned",
    evidence="it makes recoveries or takeover runs fail, as with a "
    "[full](failover.md#a-full-disk) or read-only `/var/lib/ctdb`; or it has left "
    "[twice within {window_s}](../troubleshooting/symptoms.md#flapping-nodes); or it leads, and cannot "
    "have DLM's lost node fenced",
    end="{first_ban_s} are over, and twice as long after each further ban, up to `RecoveryBanPeriod`. "
    "Sooner if its disk has {space_gain_bytes} more free space or can be written again, or if the majority "
    "needs a flapping node",
    look_alike="a busy host is slow, or an administrator restarts its daemon several times",
    limits={"window_s": 60, "first_ban_s": 5, "space_gain_bytes": 1 << 20},
)
STEP_DOWN: Final = Rule(
    purpose=Purpose.FAILOVER,
    scope=Scope.NODE,
    step="The leader steps down",
    evidence="its recoveries fail",
    delay_s=10.0,
    end="{backoff_s} are over, up to {backoff_max_s} after further times; or no node has led for "
    "{leaderless_s}",
    look_alike="one recovery fails, and the next succeeds",
    limits={"backoff_s": 30, "backoff_max_s": 300, "leaderless_s": 5},
)
KILL_RECOVERY_BLOCKER: Final = Rule(
    purpose=Purpose.FAILOVER,
    scope=Scope.PROCESS,
    step="A client of the daemon is killed",
    evidence="it does nothing while a recovery [waits for its "
    "record](../decisions/023-each-database-serves-when-it-is-rebuilt.md#a-program-that-does-not-let-go). A "
    "busy one gets until {exit_s} before `RecoverTimeout`, and one on a node that is left out no time",
    delay_s=10.0,
    adds_tolerance=True,
    end="at once: its SMB client reconnects",
    look_alike="it waits for the storage, or for a record of another database",
    limits={"exit_s": 5},
)
SKIP_SCRIPT: Final = Rule(
    purpose=Purpose.FAILOVER,
    scope=Scope.NODE,
    step="A failover goes on without its event script. Only its own addresses wait",
    evidence="the script has hung for `TakeoverTimeout` on that node alone",
    end="the script ends or times out",
    look_alike="the scripts of all nodes are slow, or the host is paused",
)
EVICT: Final = Rule(
    purpose=Purpose.FAILOVER,
    scope=Scope.NODE,
    step="It is evicted from the [file system](../how-to/storage.md)",
    evidence="the leader goes on without it, and it has not said that it stopped; or it returns from a "
    "reboot",
    end="it mounts again. The sessions of its next boot are spared",
    look_alike="its daemon is restarted, or its host is paused within `PauseTolerance`",
)
RESTART_MDS: Final = Rule(
    purpose=Purpose.FAILOVER,
    scope=Scope.CLUSTER,
    step="Ceph's MDS is restarted before an eviction that "
    "[would crash it](../troubleshooting/known-issues.md#cephfs)",
    evidence="the MDS has that fault, and a `stat` of the lost client waits for that client itself; or it "
    "still waits {before_timeout_s} before Ceph's own timeout. The driver's option `restart_mds=no` "
    "forbids this step",
    delay_s=2.0,
    end="the MDS or its standby serves again",
    look_alike="the `stat` waits for another client",
    limits={"before_timeout_s": 15},
)
KILL_NFS_SERVER: Final = Rule(
    purpose=Purpose.FAILOVER,
    scope=Scope.SERVER,
    step="NFS-Ganesha is killed, and evicted from CephFS",
    evidence="a request to free the locks of an address that leaves fails, or gets no answer for {timeout_s}",
    end="it is restarted as after a crash, and clients reclaim their locks",
    look_alike="it frees them late, but in time",
    limits={"timeout_s": 20},
)

# -- to protect data -------------------------------------------------------------------------------

SUSPEND: Final = Rule(
    purpose=Purpose.DATA,
    scope=Scope.NODE,
    step="It freezes its databases, and its addresses [go silent](../decisions/026-go-silent-first.md)",
    evidence="it has lost its lease, its leader, or a cluster lock that is the "
    "[quorum](../concepts/quorum.md)",
    end="a recovery includes it. Its clients keep their sessions unless the others have gone on without it",
    look_alike="a host or the private network pauses within `PauseTolerance`",
)
DROP_ADDRESSES: Final = Rule(
    purpose=Purpose.DATA,
    scope=Scope.NODE,
    step="It drops its addresses. An smbd that has [lost its "
    "client](../decisions/026-go-silent-first.md#an-smbd-that-has-lost-its-client) ends, and winbindd is "
    "stopped, so that [logins](../how-to/maintenance.md) do not wait for it",
    evidence="it stays suspended. Its addresses go at once if it is banned, stopped or left out, or if no "
    "recovery has ended for `RecoveryDropAllIPs`. A NAT gateway or LVS director that does not serve drops "
    "its address when another host announces that",
    delay_s=60.0,
    end="a recovery includes it, and a gateway or director is chosen again. It is unhealthy until winbindd "
    "answers",
    look_alike="all nodes are suspended together, and go on together",
)
FENCE: Final = Rule(
    purpose=Purpose.DATA,
    scope=Scope.NODE,
    step="It is [fenced](../how-to/fencing.md): by its devices, by its "
    "[watchdog](fencing.md#watchdog), by [Pacemaker](../how-to/storage.md#gfs2-and-ocfs2) with the "
    "driver `dlm`, or by [eviction](../how-to/fencing.md#eviction-as-the-last-level) as the last level",
    evidence="it is lost, and has not said that it has given up its records and addresses",
    end="the host has booted, or mounted again. It is [powered "
    "on](fencing.md#the-node-is-powered-on-again) after `PowerOnDelay`, {power_ons} times in "
    "{window_s} at most; that page says when you have to start it",
    look_alike="its daemon is stopped, or its host is paused within `PauseTolerance`",
    limits={"power_ons": 3, "window_s": 24 * 3600},
)
WAIT_FOR_FENCE: Final = Rule(
    purpose=Purpose.DATA,
    scope=Scope.CLUSTER,
    step="The recovery waits",
    evidence="all fence devices of a lost node fail; or its eviction fails, and is its only fence; or DLM "
    "waits for a fence or a quorum",
    end="a retry succeeds, the node returns, or you run `ctdbctl node confirm-off`. The wait for an eviction "
    "also ends with the file system's own timeout, and that for DLM only when DLM goes on",
    look_alike="a fence device fails while its node works",
)
WAIT_FOR_DATA: Final = Rule(
    purpose=Purpose.DATA,
    scope=Scope.CLUSTER,
    step="The recovery waits",
    evidence="an absent node [may have the last "
    "commits](../troubleshooting/databases.md#the-cluster-waits-for-a-node); the nodes have [empty "
    "disks](../troubleshooting/databases.md#nodes-with-empty-disks) although they have served; or a remote "
    "site [may have been promoted](../how-to/sites.md#the-main-site-starts-without-the-wan-link)",
    end="such a node connects, or you run `ctdbctl db accept-stale`",
    look_alike="a new cluster starts, or the absent node had left first",
)
WAIT_FOR_ARBITER: Final = Rule(
    purpose=Purpose.DATA,
    scope=Scope.CLUSTER,
    step="Commits wait",
    evidence="one of two nodes was drained or banned and is then lost, and the other cannot reach the "
    "[arbiter](../how-to/arbiter.md)",
    end="the arbiter answers, or that node returns",
    look_alike="the arbiter is away while both nodes work",
)
BAN_FOR_CLUSTER_LOCK: Final = Rule(
    purpose=Purpose.DATA,
    scope=Scope.NODE,
    step="It bans itself",
    evidence="it can take the cluster lock while the leader [holds "
    "it](../decisions/006-cluster-lock-beside-the-recovery.md)",
    end="it sees the leader's lock",
    look_alike="the lock is free for a moment, because the leader takes it again",
)
CLOSE_SHARE: Final = Rule(
    purpose=Purpose.DATA,
    scope=Scope.SHARE,
    step="It is closed on that node. The server is stopped only if that fails, or if it is an NFS-Ganesha "
    "without another export",
    evidence="its file system [is not mounted](services.md#a-file-system-that-is-not-mounted)",
    end="the mount is back",
    look_alike="its file system is read-only, or the stale line of fstab is for another share",
)
STOP_FOR_FILE_IDS: Final = Rule(
    purpose=Purpose.DATA,
    scope=Scope.SERVER,
    step="smbd is stopped",
    evidence="its [file ids](smb.md#file-ids) change, or differ from those of a node that serves",
    end="they agree, or no node with other ids serves any more",
    look_alike="a file system is mounted again with the same ids",
)
REPLACE_MOUNT: Final = Rule(
    purpose=Purpose.DATA,
    scope=Scope.NODE,
    step="Its servers are killed, and it [mounts again](../how-to/storage.md#a-dead-mount-is-replaced)",
    evidence="CephFS has evicted it, its FUSE process has ended, or the boot could not mount",
    end="it is a member again, and has mounted. It retries after {retry_s} to {retry_max_s}",
    look_alike="the mount only hangs, or no share uses it",
    limits={"retry_s": 1, "retry_max_s": 30},
)
NFS_GRACE: Final = Rule(
    purpose=Purpose.DATA,
    scope=Scope.CLUSTER,
    step="NFS ports are blocked, and all nodes are in a grace period",
    evidence="an address or a server leaves whose NFS clients may hold locks",
    end="the clients have reclaimed, or [their time is up](../internals/nfs.md#the-length-of-a-grace-period)",
    look_alike="an address without NFS clients moves",
)
REPLACE_DATABASE: Final = Rule(
    purpose=Purpose.DATA,
    scope=Scope.DATABASE,
    step="Its file is written again, and a damaged copy is kept. Programs that hold a lost file open are "
    "disconnected, and those with the last daemon's records are killed",
    evidence="it [was deleted or replaced](databases.md#a-file-was-deleted-or-replaced), "
    "or [is not what its commits have written](../decisions/024-databases-have-a-history.md#damage), or has "
    "the volatile records of the last daemon",
    end="smbd and winbindd are restarted; for damage, one recovery is over instead. `ctdbctl db dismiss` "
    "ends the warning",
    look_alike="a commit changes the file while it is checked",
)
EXIT: Final = Rule(
    purpose=Purpose.DATA,
    scope=Scope.NODE,
    step="Its daemon exits",
    evidence="it [cannot freeze its databases](../internals/membership.md#service) when it is suspended, "
    "cannot start, has a defect, or has hung for {watchdog_s}",
    end="[systemd restarts it](monitoring.md#automatic-restarts), as often as needed",
    look_alike="its host is busy, or it cannot write its log",
    limits={"watchdog_s": 30},
)

# -- at no cost to a client that works -------------------------------------------------------------

UNHEALTHY_FOR_CHECK: Final = Rule(
    purpose=Purpose.REPAIR,
    scope=Scope.NODE,
    step="It is unhealthy, and gets no further address",
    evidence="a health check or the event `startup` fails; it lacks an SMB user's account that a healthy "
    "node has, and has no address; or it has lost the heartbeat disk that another node reaches",
    end="the check passes",
    look_alike="a check times out during a tolerated pause",
)
UNHEALTHY_FOR_SHARE: Final = Rule(
    purpose=Purpose.REPAIR,
    scope=Scope.NODE,
    step="It is unhealthy, and gets no further address",
    evidence="it cannot serve a share, an export or a LUN, and a healthy node "
    "[serves more](services.md#a-node-that-serves-less)",
    delay_s=10.0,
    end="no healthy node serves more",
    look_alike="a file system is unmounted, or mounted, on one node after the other",
)
UNHEALTHY_FOR_PART: Final = Rule(
    purpose=Purpose.REPAIR,
    scope=Scope.NODE,
    step="It is unhealthy, and gets no further address",
    evidence="[it alone](failover.md#parts-of-a-node) has a check that hangs or "
    "cannot run, a mount that hangs, a failed disk, or a dead public port. An I/O error needs only "
    "{io_error_s}",
    delay_s=REPORT_S,
    adds_tolerance=True,
    end="that part works again",
    look_alike="a switch isolates its ports from each other, while clients work",
    limits={"io_error_s": 3},
)
REFUSE_ADDRESS: Final = Rule(
    purpose=Purpose.REPAIR,
    scope=Scope.ADDRESS,
    step="A node leaves it to the others",
    evidence="its kernel [refuses the address](../internals/addresses.md#addresses-that-a-host-refuses), or "
    "its check has [failed because of it](../internals/addresses.md#addresses-that-make-a-node-fail) "
    "{relapses} times",
    end="a probe passes, or the link changes. After failed checks: {refusal_s} are over, {refusal_max_s} at "
    "most after relapses, or its holder is lost",
    look_alike="a restart of the network removes the interface for a moment",
    limits={"relapses": 2, "refusal_s": 120, "refusal_max_s": 3600},
)
RESTORE_NETWORK: Final = Rule(
    purpose=Purpose.REPAIR,
    scope=Scope.ADDRESS,
    step="Addresses, routes and firewall rules are put back, and addresses are announced again",
    evidence="another program has removed them. After a takeover, announcements repeat every "
    "{interval_s}, later every {later_interval_s}",
    end="at once. Announcements end when the address leaves or goes silent",
    look_alike="a suspended node has lost its addresses, and must not take them back",
    limits={"interval_s": 10, "later_interval_s": 60},
)
SECOND_PATH: Final = Rule(
    purpose=Purpose.REPAIR,
    scope=Scope.NODE,
    step="Its links use the [second path](../how-to/nodes.md#a-second-path-between-the-nodes). If a network "
    "manager has removed its private address, it keeps that on the loopback interface meanwhile",
    evidence="{failures} of the last {probes} probes have failed on the private network alone",
    end="{probes} succeed in a row, or the second path fails",
    look_alike="the other host is paused, so that both paths are silent",
    limits={"failures": 3, "probes": 40},
)
RESTART_SERVER: Final = Rule(
    purpose=Purpose.REPAIR,
    scope=Scope.SERVER,
    step="It is [restarted](services.md#a-service-that-crashes), or left stopped after {restarts} restarts "
    "in {window_s}",
    evidence="it has crashed",
    end="the first of these restarts is {window_s} old",
    look_alike="it was stopped on purpose",
    limits={"restarts": 3, "window_s": 600},
)
ROLL_BACK: Final = Rule(
    purpose=Purpose.REPAIR,
    scope=Scope.SHARE,
    step="A change of the [desired state](../how-to/desired-state.md#what-happens-to-a-change) is rolled "
    "back",
    evidence="a server refuses it before all nodes have applied it, or its directory cannot be prepared",
    end="all nodes have its last good value again",
    look_alike="a node is away",
)
USE_LOOPBACK: Final = Rule(
    purpose=Purpose.REPAIR,
    scope=Scope.NODE,
    step="A [single server](../start/one-server.md) gets the address 127.0.0.1 in cluster.yaml",
    evidence="its daemon starts, and the host lacks the address in that file",
    end="`node add` or `serve --address` sets another",
    look_alike="a cluster's node starts before its network",
)

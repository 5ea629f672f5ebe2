# SPDX-License-Identifier: GPL-3.0-or-later
"""Srvids, the addresses of messages: fixed numbers, and ranges given by the top eight bits."""

from __future__ import annotations

from typing import Final

#: A listener on this one receives every message.
SRVID_ALL: Final = 0xFFFFFFFFFFFFFFFF

SRVID_RECOVERY: Final = 0xF001 << 48
#: Our own, to a node that sends records to the recovery srvid with the same lower bits:
#: pause or resume.
SRVID_PULL_PACE: Final = 0xF0C1 << 48
SRVID_BANNING: Final = 0xF002 << 48
SRVID_ELECTION: Final = 0xF100 << 48
SRVID_LEADER: Final = 0xF101 << 48
SRVID_RECONFIGURE: Final = 0xF200 << 48
SRVID_RELEASE_IP: Final = 0xF300 << 48
SRVID_TAKE_IP: Final = 0xF301 << 48
SRVID_IPREALLOCATED: Final = 0xF302 << 48
SRVID_START_IPREALLOCATE: Final = 0xF303 << 48
SRVID_SET_NODE_FLAGS: Final = 0xF400 << 48
#: Our own, between daemons: the reasons for a node's flags, and the reason for the control that follows.
SRVID_ACCOUNT: Final = 0xF4C0 << 48
SRVID_ORDER: Final = 0xF4C1 << 48
#: Our own, between daemons: why public addresses are where they are.
SRVID_PLACEMENTS: Final = 0xF4C2 << 48
#: Our own, between daemons: the profiles of nodes.
SRVID_PROFILES: Final = 0xF4C3 << 48
#: Our own, between daemons: a heartbeat, if datagrams do not arrive.
SRVID_HEARTBEAT: Final = 0xF4C4 << 48
#: Our own, from the leader: all nodes of a recovery, if its vnnmap omits some.
SRVID_MEMBERS: Final = 0xF4C5 << 48
#: Our own, from the leader: the generation before that of the recovery in progress.
SRVID_PREVIOUS_GENERATION: Final = 0xF4C6 << 48
#: Our own, between daemons: the ids of the sender's cluster keys.
SRVID_LINK_KEYS: Final = 0xF4C8 << 48
#: Our own, between daemons: zeros that fill the first segments of a link; a request to probe a path.
SRVID_PADDING: Final = 0xF4CA << 48
SRVID_PROBE_PATH: Final = 0xF4CB << 48
#: Our own, from the leader: have the storage driver release this lost node.
SRVID_RELEASE_NODE: Final = 0xF4CC << 48
#: Our own, between daemons: a `PoweredOff`.
SRVID_POWERED_OFF: Final = 0xF4CF << 48
#: Our own, between daemons: a `PowerCut`.
SRVID_POWER_CUT: Final = 0xF4D4 << 48
#: Our own, from a remote node to the main site: the pid of a client that has disconnected.
SRVID_PROCESS_ENDED: Final = 0xF4DE << 48
#: Our own, between the APIs of nodes: a request for the cluster's events after a position, and its reply.
SRVID_EVENTS_ASKED: Final = 0xF4D0 << 48
SRVID_EVENTS_TOLD: Final = 0xF4D1 << 48
#: Our own, from `ctdbpy-watch` to the APIs of all nodes: which files a node has changed.
SRVID_CHANGES: Final = 0xF4D2 << 48
#: Our own, between the APIs of nodes: the jobs that the sender runs for its web UI.
SRVID_JOBS: Final = 0xF4D3 << 48
#: Our own, between the nodes' watchers for alerts: a heartbeat, with what the receivers have been told.
SRVID_ALERTS: Final = 0xF4D8 << 48
#: Our own, from a node's survey to its daemon, and between daemons: a `NodeRisks`.
SRVID_RISKS: Final = 0xF4E0 << 48
SRVID_RECD_UPDATE_IP: Final = 0xF500 << 48
SRVID_VACUUM_FETCH: Final = 0xF700 << 48
SRVID_DETACH_DATABASE: Final = 0xF701 << 48
#: Our own, between daemons: pause or resume a traverse. Upstream's daemons ignore it.
SRVID_TRAVERSE_PACE: Final = 0xF7C0 << 48
#: Our own, to the leader: a node asks for a recovery and gives the reason.
SRVID_RECOVERY_WANTED: Final = 0xF7C1 << 48
#: Our own, to the leader: a node's work for a recovery or a takeover run makes progress.
SRVID_PROGRESS: Final = 0xF7C2 << 48
#: Our own: as SRVID_TAKEOVER_RUN, but no failback of that run waits for locks or writers.
SRVID_FAILBACK_NOW: Final = 0xF7C8 << 48
#: Our own, to remote nodes: a `CommitNotice`.
SRVID_COMMITTED: Final = 0xF7D0 << 48
#: Our own, to the leader: a member's link to a remote member broke.
SRVID_REMOTE_LOST: Final = 0xF7D1 << 48
#: Reserved. Earlier releases send it as a hint that a process exists; this one ignores it.
SRVID_LIVING: Final = 0xF7D2 << 48
SRVID_MEM_DUMP: Final = 0xF800 << 48
SRVID_GETLOG: Final = 0xF801 << 48
SRVID_CLEARLOG: Final = 0xF802 << 48
SRVID_PUSH_NODE_FLAGS: Final = 0xF900 << 48
SRVID_RELOAD_NODES: Final = 0xFA00 << 48
SRVID_TAKEOVER_RUN: Final = 0xFB00 << 48
SRVID_REBALANCE_NODE: Final = 0xFB01 << 48
SRVID_DISABLE_TAKEOVER_RUNS: Final = 0xFB03 << 48
SRVID_DISABLE_RECOVERIES: Final = 0xFB04 << 48
SRVID_DISABLE_IP_CHECK: Final = 0xFC00 << 48

SRVID_PID_RANGE: Final = 0x00 << 56
SRVID_SERVER_RANGE: Final = 0x9E << 56
SRVID_TEST_RANGE: Final = 0xAE << 56
SRVID_CLIENT_RANGE: Final = 0xBE << 56
SRVID_TOOL_RANGE: Final = 0xCE << 56
SRVID_ISCSID_RANGE: Final = 0xDE << 56
SRVID_NFSD_RANGE: Final = 0xEE << 56
SRVID_SAMBA_RANGE: Final = 0xFE << 56

#: From a daemon to its own node's NFS hand-over: an address, whose NFS requests it drops from now on.
SRVID_NFS_REQUESTS_HELD: Final = SRVID_NFSD_RANGE | 5
#: From the NFS hand-over to its own node's daemon: the TCP port of the NFS server, as u32.
SRVID_NFS_PORT: Final = SRVID_NFSD_RANGE | 6

SRVID_SAMBA_NOTIFY: Final = 0xFE00000000000000
SRVID_SAMBA_NOTIFY_PROXY: Final = 0xFE00000000000001
SRVID_SAMBA_PROCESS: Final = 0xFE00000000000002

_RANGE_MASK: Final = 0xFF << 56


def in_range(srvid: int, srvid_range: int) -> bool:
    """True if `srvid` is in one of the ranges above, such as `SRVID_TOOL_RANGE`."""
    return srvid & _RANGE_MASK == srvid_range


def is_pid(srvid: int) -> bool:
    """True if `srvid` is a process id, by which Samba addresses a process."""
    return srvid & _RANGE_MASK == SRVID_PID_RANGE


def srvid_of_client(pid: int) -> int:
    """The srvid at which a client receives answers, such as the records of a traverse."""
    return SRVID_CLIENT_RANGE | (pid & 0xFFFFFFFF)


def srvid_of_server(pnn: int, counter: int) -> int:
    """The srvid at which a daemon receives the replies to one of its messages. Each request has its own."""
    return SRVID_SERVER_RANGE | (pnn & 0xFFFFFF) << 32 | (counter & 0xFFFFFFFF)


def srvid_of_pace(srvid: int) -> int:
    """The srvid at which the sender of records to `srvid` is told to pause or resume."""
    return SRVID_PULL_PACE | srvid & (1 << 48) - 1


def srvid_of_recovery(counter: int) -> int:
    """The srvid at which a leader receives the records of one database that it pulls."""
    return SRVID_RECOVERY | (counter & 0xFFFFFFFF)

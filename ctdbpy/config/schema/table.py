# SPDX-License-Identifier: GPL-3.0-or-later
"""The table of settings: it reads ctdb.conf, and makes docs/reference/settings.md and the manual page.

Rows marked `is_extension` exist only in this daemon. Debian's ctdbd ignores unknown options, so both daemons
can use the same file. Source: ctdb.conf(5) of 4.17 and of newest master.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ctdbpy.config.parsing import values
from ctdbpy.config.parsing.quantities import parse_bool, parse_quantity
from ctdbpy.config.parsing.values import ParseContext, Value
from ctdbpy.config.schema.cluster_lock import read_deprecated_lock, read_lock
from ctdbpy.config.schema.storage import FILE_SYSTEMS, read_storage_driver


@dataclass(frozen=True, slots=True)
class SettingSpec:
    """A setting: its place in the file, its field in `Settings`, and the function that parses its value."""

    section: str
    option: str
    field: str
    values: str
    default: str
    meaning: str
    read: Callable[[str, ParseContext], Value]
    is_extension: bool = False
    is_after_4_17: bool = False
    """Upstream has this option only in releases after 4.17."""
    must_match: bool = False
    """The value must be the same on all nodes."""
    unit: str = ""
    """The unit of a number, for `quantities.parse_quantity`."""

    def normalize(self, text: str) -> str:
        """Convert a YAML value, such as '5 min', to the form of ctdb.conf. Raises InvalidValue."""
        if self.read is values.read_boolean or (
            self.read is values.read_boolean_or_auto and text.lower() != "auto"
        ):
            return "true" if parse_bool(text) else "false"
        return str(parse_quantity(text, self.unit)) if self.unit else text


_BOOL = "true, yes, false, no"
_LEVEL = "ERROR, WARNING, NOTICE, INFO, DEBUG or 0-10"

SETTINGS: tuple[SettingSpec, ...] = (
    SettingSpec(
        "logging",
        "location",
        "log_location",
        "file:PATH, syslog, syslog:METHOD",
        "file:/var/log/ctdb/log.ctdb",
        (
            "Where to write the log. METHOD is nonblocking (datagrams to /dev/log), udp or udp-rfc5424 "
            "(127.0.0.1 port 514). The directory of PATH must exist."
        ),
        values.read_log_location,
    ),
    SettingSpec(
        "logging",
        "log level",
        "log_level",
        _LEVEL,
        "NOTICE",
        "The lowest severity that is logged.",
        values.read_log_level,
    ),
    SettingSpec(
        "logging",
        "format",
        "log_format",
        "text, json",
        "text",
        (
            "Format of lines in a log file and on standard error. text is upstream's format. With json, each "
            "line is a JSON object with time, host, program, pid, level, text and incident "
            "(docs/how-to/monitoring.md). It has no effect on syslog."
        ),
        values.read_log_format,
        is_extension=True,
    ),
    SettingSpec(
        "cluster",
        "cluster lock",
        "cluster_lock",
        "FILE or !COMMAND",
        "none",
        (
            "A lock that only one side of a split cluster can hold, the same on all nodes; none for no lock. "
            "FILE is a full path on the cluster file system. Its directory must exist; the daemon creates "
            "the file, which must never be removed, and locks it as upstream's helper does. !COMMAND is a "
            "program with arguments separated by spaces, run without a shell. It prints 0 when it has taken "
            "the lock, 1 if another node holds it, 2 after a timeout, 3 after an error. It runs as long as "
            "it holds the lock, and releases it on SIGTERM."
        ),
        read_lock,
        must_match=True,
    ),
    SettingSpec(
        "cluster",
        "recovery lock",
        "recovery_lock",
        "FILE or !COMMAND",
        "none",
        "Deprecated name of 'cluster lock'. Used if 'cluster lock' is not set.",
        read_deprecated_lock,
    ),
    SettingSpec(
        "cluster",
        "cluster lock timeout",
        "lock_timeout_s",
        "seconds, from 1",
        "120",
        "Timeout for acquiring the cluster lock, and for each check of the lock while a node holds it.",
        values.read_integer(1),
        unit="s",
    ),
    SettingSpec(
        "cluster",
        "leader capability",
        "leader_capability",
        _BOOL,
        "true",
        "Whether this node may become leader.",
        values.read_boolean,
    ),
    SettingSpec(
        "cluster",
        "leader timeout",
        "leader_timeout_s",
        "seconds, from 1",
        "5",
        "If a node receives nothing from the leader for this time, it calls an election.",
        values.read_integer(1),
        unit="s",
        must_match=True,
    ),
    SettingSpec(
        "cluster",
        "node address",
        "node_address",
        "IP address",
        "the first address in the nodes file that this host has",
        "The private address of this node. It must be in the nodes file.",
        values.read_address,
    ),
    SettingSpec(
        "cluster",
        "second address",
        "second_address",
        "IP address",
        "none",
        "A fixed address of this node in another network that all nodes share. Links and heartbeats move "
        "there while the private network fails. Needs cluster.yaml and 'link security: require'.",
        values.read_address,
        is_extension=True,
    ),
    SettingSpec(
        "cluster",
        "transport",
        "transport",
        "tcp",
        "tcp",
        "How nodes communicate with each other.",
        values.read_transport,
        must_match=True,
    ),
    SettingSpec(
        "cluster",
        "nodes list",
        "nodes_list",
        "FILE or !COMMAND",
        "/etc/ctdb/nodes",
        "The nodes file, or a command that prints its contents (full path, arguments separated by spaces, no "
        "quoting).",
        values.read_string,
        is_after_4_17=True,
    ),
    SettingSpec(
        "cluster",
        "quorum",
        "quorum",
        "auto, majority, lock, none",
        "auto",
        (
            "What nodes need in order to serve: a majority of the configured nodes, the cluster lock, or "
            "neither (as in upstream). auto means majority for three or more nodes, and for two with an "
            "arbiter, otherwise lock if one is set. If Pacemaker's resource agent has written ctdb.conf, "
            "auto means lock unless an arbiter is set. With ctdb.conf and a cluster lock, auto also changes "
            "to lock when a majority of the nodes is shut down, until all are back. "
            "A change takes effect when the files of all nodes have the same value. Until then the "
            "previous quorum applies."
        ),
        values.read_quorum,
        is_extension=True,
        must_match=True,
    ),
    SettingSpec(
        "cluster",
        "arbiter",
        "arbiter",
        "ADDRESS or ADDRESS:PORT",
        "none",
        (
            "The IP address of a host that runs ctdbpy-arbiter, by default on UDP port 4380. It is the third "
            "vote of a majority while the main site has exactly two nodes, and is not used otherwise. "
            "'ctdbctl arbiter add' sets it, and gives the hosts their key."
        ),
        values.read_arbiter,
        is_extension=True,
        must_match=True,
    ),
    SettingSpec(
        "cluster",
        "fence command",
        "fence_command",
        "FILE [ARGUMENTS]",
        "none",
        (
            "Program that fences a lost node before the others continue without it. The leader runs it "
            "without a shell as 'FILE ARGUMENTS off PNN ADDRESS', with the node's private address. Status 0 "
            "means that the node is certainly off. After any other status, or a timeout, it is run again. "
            "Until it succeeds, the others neither recover databases nor take over the node's addresses. "
            "FILE is a full path, and spaces separate the arguments. Needs a quorum."
        ),
        values.read_command,
        is_extension=True,
        must_match=True,
    ),
    SettingSpec(
        "cluster",
        "fence timeout",
        "fence_timeout_s",
        "seconds, from 1",
        "20",
        "Timeout for the fence command and for the storage driver.",
        values.read_integer(1),
        unit="s",
        is_extension=True,
        must_match=True,
    ),
    SettingSpec(
        "cluster",
        "storage driver",
        "storage_driver",
        "".join(f"{name}{' [OPTIONS]' * bool(each.options)}, " for name, each in FILE_SYSTEMS.items())
        + "FILE [ARGUMENTS], none",
        "none",
        (
            "Makes the cluster file system release a lost node, so that clients do not wait for its timeout. "
            + "".join(f"{name} {each.summary}. " for name, each in FILE_SYSTEMS.items())
            + "The leader runs a program as 'FILE ARGUMENTS release PNN ADDRESS'. Needs a quorum."
        ),
        read_storage_driver,
        is_extension=True,
        must_match=True,
    ),
    SettingSpec(
        "cluster",
        "fence by eviction",
        "fences_by_eviction",
        _BOOL,
        "false",
        "If all fence devices of a lost node fail, a confirmed eviction by the storage driver cephfs counts "
        "as its fence. All shares, exports and LUNs must lie on that file system.",
        values.read_boolean,
        is_extension=True,
    ),
    SettingSpec(
        "cluster",
        "remount",
        "remount",
        _BOOL,
        "true",
        "With a built-in storage driver: whether a node that was evicted, or whose FUSE process "
        "has ended, kills its servers and mounts again, by its mount unit or /etc/fstab.",
        values.read_boolean,
        is_extension=True,
    ),
    SettingSpec(
        "cluster",
        "watchdog",
        "watchdog",
        "FILE",
        "none",
        (
            "A watchdog device, such as /dev/watchdog. It resets this host if the node has lost the right to "
            "serve and has not released its records and addresses. The others then know when a lost node is "
            "certainly off, and need no fence device for it. Needs quorum = majority."
        ),
        values.read_device,
        is_extension=True,
    ),
    SettingSpec(
        "cluster",
        "watchdog timeout",
        "watchdog_timeout_s",
        "seconds, from 5",
        "10",
        (
            "Time after which the watchdog resets the host. Without a fence device, failover after the loss "
            "of a whole host also takes this long."
        ),
        values.read_integer(5),
        unit="s",
        is_extension=True,
    ),
    SettingSpec(
        "cluster",
        "disk heartbeat",
        "disk_heartbeat",
        "FILE",
        "none",
        (
            "A shared block device, or a file on the cluster file system, of at least 1 MiB. Each node "
            "writes heartbeats to its own block. They show whether an unreachable node is dead or only cut "
            "off from the network. Through the disk, that node can also be asked to release its records and "
            "addresses."
        ),
        values.read_device,
        is_extension=True,
    ),
    SettingSpec(
        "cluster",
        "disk heartbeat threshold",
        "disk_threshold",
        "number, from 7",
        "31",
        (
            "How long I/O to the heartbeat disk may hang, in OCFS2's unit: timeout in seconds / 2 + 1, so "
            "31 means 60 s. It must exceed the path failover time of multipath or iSCSI. After the timeout, "
            "the node's addresses move to nodes that can reach the disk. If no node can, all keep serving."
        ),
        values.read_integer(7),
        is_extension=True,
        must_match=True,
    ),
    SettingSpec(
        "cluster",
        "port",
        "port",
        "1-65535",
        "service ctdb in /etc/services, else 4379",
        "TCP port of the links between nodes. It must be the same on all nodes.",
        values.read_port,
        unit="number",
        is_extension=True,
        must_match=True,
    ),
    SettingSpec(
        "cluster",
        "privileged ports only",
        "privileged_ports_only",
        _BOOL,
        "false",
        (
            "Refuse node links from ports above 1023, which any user of a node can open. This release "
            "connects from lower ports; Debian's ctdbd does not."
        ),
        values.read_boolean,
        is_extension=True,
    ),
    SettingSpec(
        "cluster",
        "link security",
        "link_security",
        "allow, prefer, require",
        "allow",
        (
            "Whether links between nodes may be unencrypted. Two nodes that have the cluster key always use "
            "TLS. allow: a link starts unencrypted, and upgrades to TLS if both nodes support it. prefer: "
            "a link is unencrypted only if the peer cannot use TLS. require: unencrypted links are refused "
            "(docs/how-to/security.md)."
        ),
        values.read_link_security,
        is_extension=True,
    ),
    SettingSpec(
        "database",
        "volatile database directory",
        "volatile_directory",
        "directory",
        "/var/lib/ctdb/volatile",
        "Directory of volatile databases, on local storage. It must exist. It may be on a tmpfs.",
        values.read_directory,
    ),
    SettingSpec(
        "database",
        "persistent database directory",
        "persistent_directory",
        "directory",
        "/var/lib/ctdb/persistent",
        "Directory of persistent databases, on local storage that survives a restart. It must exist.",
        values.read_directory,
    ),
    SettingSpec(
        "database",
        "state database directory",
        "state_directory",
        "directory",
        "/var/lib/ctdb/state",
        "Directory of the daemon's own databases. It must exist.",
        values.read_directory,
    ),
    SettingSpec(
        "database",
        "lock debug script",
        "lock_debug_script",
        "file name",
        "none",
        (
            "Script in /etc/ctdb to run if a program holds a lock of a database for more than ten seconds. "
            "Its arguments are upstream's: PID of the waiting process, RECORD or DB, file, MUTEX or FCNTL. "
            "Its output is logged. A directory in the value is ignored."
        ),
        values.read_script,
    ),
    SettingSpec(
        "database",
        "tdb mutexes",
        "tdb_mutexes",
        _BOOL,
        "true",
        "Use robust mutexes instead of file locks for volatile databases.",
        values.read_boolean,
        must_match=True,
    ),
    SettingSpec(
        "event",
        "debug script",
        "event_debug_script",
        "file name",
        "none",
        "Script in /etc/ctdb to run if an event script hangs. A directory in the value is ignored.",
        values.read_script,
    ),
    SettingSpec(
        "failover",
        "disabled",
        "failover_disabled",
        _BOOL,
        "false",
        "Never move public addresses.",
        values.read_boolean,
        must_match=True,
    ),
    SettingSpec(
        "failover",
        "configure addresses",
        "puts_addresses",
        _BOOL,
        "true",
        "Whether the daemon adds public addresses to interfaces. If false, other software has to do it; "
        "events and `ctdbctl ip list` say on which node each address belongs.",
        values.read_boolean,
        is_extension=True,
        must_match=True,
    ),
    SettingSpec(
        "failover",
        "scripts first",
        "scripts_first",
        "auto, true, false",
        "auto",
        "Whether event scripts run before addresses move, not afterwards. auto means true if an NFS event "
        "script is enabled.",
        values.read_boolean_or_auto,
        is_extension=True,
        must_match=True,
    ),
    SettingSpec(
        "failover",
        "shutdown failover timeout",
        "shutdown_failover_timeout_s",
        "seconds, 0 is off",
        "10",
        "How long a node that shuts down serves its addresses until other nodes take them over. Then it "
        "drops them.",
        values.read_integer(0),
        unit="s",
        is_after_4_17=True,
    ),
    SettingSpec(
        "failover",
        "shutdown extra timeout",
        "shutdown_extra_timeout_s",
        "seconds",
        "0",
        "How long a node that shuts down keeps running after other nodes have taken over its addresses, so "
        "that clients can reclaim their open files.",
        values.read_integer(0),
        unit="s",
        is_after_4_17=True,
    ),
    SettingSpec(
        "legacy",
        "realtime scheduling",
        "realtime_scheduling",
        _BOOL,
        "true",
        "Run the processes that send heartbeats and move addresses with real-time priority, and the daemon "
        "with nice value -20, so that a busy machine does not delay them.",
        values.read_boolean,
    ),
    SettingSpec(
        "legacy",
        "lmaster capability",
        "lmaster_capability",
        _BOOL,
        "true",
        "Whether this node may be a location master (lmaster), which tracks the node that owns a record.",
        values.read_boolean,
    ),
    SettingSpec(
        "legacy",
        "start as stopped",
        "start_as_stopped",
        _BOOL,
        "false",
        "Start the node as STOPPED: it stays out of the cluster until `ctdbctl node continue`.",
        values.read_boolean,
    ),
    SettingSpec(
        "legacy",
        "start as disabled",
        "start_as_disabled",
        _BOOL,
        "false",
        "Start the node as DISABLED: it joins the cluster, but serves no public addresses.",
        values.read_boolean,
    ),
    SettingSpec(
        "legacy",
        "script log level",
        "script_log_level",
        _LEVEL,
        "ERROR",
        "The level at which the output of event scripts is logged.",
        values.read_log_level,
    ),
)

# SPDX-License-Identifier: GPL-3.0-or-later
"""All commands of `ctdb`: their arguments, their module, and whether they need the daemon.

The command `process-exists` is the function `do_process_exists` of its module, whose signature says how many
arguments it takes. Where upstream ignores superfluous arguments, the function has `*_ignored`.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Final


@dataclass(frozen=True, slots=True)
class CommandSpec:
    """One command. arguments, text: for the help."""

    name: str
    module: str
    arguments: str
    text: str
    needs_daemon: bool = True
    is_remote: bool = True

    @property
    def function(self) -> str:
        return "do_" + self.name.replace("-", "_")


#: A command that is always about this node: -n is refused.
_local = partial(CommandSpec, is_remote=False)
#: A command that needs no daemon.
_offline = partial(_local, needs_daemon=False)


_ROWS: Final = (
    _offline("version", "nodes", "", "print the version"),
    CommandSpec("status", "nodes", "", "print nodes, generation, recovery mode and leader"),
    CommandSpec("uptime", "nodes", "", "print when the daemon started, and its last recovery"),
    CommandSpec("ping", "nodes", "", "check whether the daemon answers"),
    CommandSpec(
        "runstate", "nodes", "[setup|first_recovery|startup|running]", "print or check the run state"
    ),
    CommandSpec("getvar", "settings", "<name>", "print a tunable"),
    CommandSpec("setvar", "settings", "<name> <value>", "set a tunable"),
    CommandSpec("listvars", "settings", "", "print all tunables"),
    CommandSpec("statistics", "counters", "", "print the counters"),
    CommandSpec("statisticsreset", "counters", "", "reset the counters"),
    CommandSpec("stats", "counters", "[count]", "print the counters of past intervals"),
    CommandSpec("ip", "addresses", "[all]", "print public addresses and their nodes"),
    CommandSpec("ipinfo", "addresses", "<ip>", "print what is known about a public address"),
    CommandSpec("ifaces", "addresses", "", "print the interfaces for public addresses"),
    CommandSpec("setifacelink", "addresses", "<iface> up|down", "mark an interface as up or down"),
    CommandSpec("process-exists", "nodes", "<pid> [<srvid>]", "check that a process is a client"),
    CommandSpec("getdbmap", "databases", "", "print the attached databases"),
    CommandSpec("getdbstatus", "databases", "<dbname|dbid>", "print kind, modes and health of a database"),
    _local("catdb", "databases", "<dbname|dbid>", "print all records of a database in the cluster"),
    _local("cattdb", "databases", "<dbname|dbid>", "print all records in this node's file of a database"),
    CommandSpec("getcapabilities", "nodes", "", "print the roles that a node may have"),
    _local("pnn", "nodes", "", "print this node's number"),
    _local("lvs", "events", "leader|list|status", "print the state of LVS"),
    CommandSpec("setdebug", "settings", "ERROR|WARNING|NOTICE|INFO|DEBUG", "set the log level"),
    CommandSpec("getdebug", "settings", "", "print the log level"),
    _local("attach", "databases", "<dbname> [persistent|replicated]", "attach a database"),
    _local("detach", "databases", "<dbname|dbid> ...", "detach volatile databases"),
    CommandSpec("dumpmemory", "nodes", "", "print how the daemon uses memory"),
    CommandSpec("rddumpmemory", "nodes", "", "print the recovery component's memory use"),
    CommandSpec("getpid", "nodes", "", "print the daemon's process id"),
    CommandSpec("disable", "actions", "", "move public addresses away from a node"),
    CommandSpec("enable", "actions", "", "let a disabled node serve addresses again"),
    CommandSpec("stop", "actions", "", "take a node out of the cluster"),
    CommandSpec("continue", "actions", "", "take a stopped node back into the cluster"),
    CommandSpec("ban", "actions", "<bantime>", "keep a node out of the cluster for some seconds"),
    CommandSpec("unban", "actions", "", "lift a ban"),
    CommandSpec("shutdown", "actions", "", "shut down the daemon"),
    CommandSpec("recover", "actions", "", "recover the databases"),
    CommandSpec("sync", "actions", "", "the older name of ipreallocate"),
    CommandSpec("ipreallocate", "actions", "", "redistribute the public addresses"),
    CommandSpec("gratarp", "addresses", "<ip> <interface>", "announce an address to the network"),
    _offline("tickle", "tickles", "<srcip:port> <dstip:port>", "send a tickle ACK"),
    CommandSpec("gettickles", "tickles", "<ip> [<port>]", "print the tickle list of an address"),
    CommandSpec("addtickle", "tickles", "<ip>:<port> <ip>:<port>", "add a connection to the tickle list"),
    CommandSpec(
        "deltickle", "tickles", "<ip>:<port> <ip>:<port>", "remove a connection from the tickle list"
    ),
    CommandSpec("listnodes", "nodes_file", "", "print the nodes file", needs_daemon=False),
    _local("reloadnodes", "actions", "", "have all nodes read the nodes file again"),
    _local("moveip", "addresses", "<ip> <node>", "move a public address to a node"),
    CommandSpec("addip", "addresses", "<ip/mask> <iface>", "add a public address to a node"),
    CommandSpec("delip", "addresses", "<ip>", "delete a public address from a node"),
    _local("backupdb", "backups", "<dbname|dbid> <file>", "write a database into a file"),
    _local("restoredb", "backups", "<file> [dbname]", "replace all records by those of a backup file"),
    _offline("dumpdbbackup", "backups", "<file>", "print the records of a backup file"),
    _local("wipedb", "backups", "<dbname|dbid>", "remove all records of a database"),
    CommandSpec("leader", "nodes", "", "print the leader's number"),
    _offline(
        "event", "events", "run|status|script ...", "run event scripts, show their results, enable them"
    ),
    _offline(
        "scriptstatus",
        "events",
        "[init|setup|startup|monitor|takeip|releaseip|ipreallocated]",
        "print the results of an event's scripts",
    ),
    _local("natgw", "events", "leader|list|status", "print the state of the NAT gateway"),
    CommandSpec("getreclock", "settings", "", "print the cluster lock"),
    CommandSpec("setlmasterrole", "settings", "on|off", "let a node be lmaster, or not"),
    CommandSpec("setleaderrole", "settings", "on|off", "let a node be leader, or not"),
    CommandSpec("setdbreadonly", "databases", "<dbname|dbid>", "allow read-only copies of records"),
    CommandSpec("setdbsticky", "databases", "<dbname|dbid>", "have nodes keep hot records for a while"),
    _local("pfetch", "records", "<dbname|dbid> <key>", "print a record of a persistent database"),
    _local("pstore", "records", "<dbname|dbid> <key> <value>", "store a record of a persistent database"),
    _local("pdelete", "records", "<dbname|dbid> <key>", "delete a record of a persistent database"),
    _local("ptrans", "records", "<dbname|dbid> [<file>]", "change many records in one transaction"),
    CommandSpec("tfetch", "records", "<tdb-file> <key> [<file>]", "print a record of a TDB file"),
    CommandSpec(
        "tstore", "records", "<tdb-file> <key> <data> [<rsn> <dmaster>]", "store a record in a TDB file"
    ),
    _local("readkey", "records", "<dbname|dbid> <key> [readonly]", "print a record of a volatile database"),
    _local("writekey", "records", "<dbname|dbid> <key> <value>", "store a record of a volatile database"),
    _local("deletekey", "records", "<dbname|dbid> <key>", "delete a record of a volatile database"),
    _offline("checktcpport", "tickles", "<port>", "check that nothing listens on a TCP port"),
    _local("getdbseqnum", "databases", "<dbname|dbid>", "print the sequence number of a database"),
    CommandSpec("nodestatus", "nodes", "[all|<pnn-list>]", "print the states of nodes, and exit with them"),
    CommandSpec("dbstatistics", "counters", "<dbname|dbid>", "print the counters of a database"),
    _local("reloadips", "addresses", "[all|<pnn-list>]", "have nodes read their public addresses again"),
    # Upstream has it only after 4.17.
    _local("pushrecord", "records", "<dbname|dbid> <key> <value>", "store a record on all nodes at once"),
)

COMMANDS: Final = {row.name: row for row in _ROWS}

#: Names that commands had before Samba 4.16. Exporters and monitoring scripts still use them.
OLD_NAMES: Final = {"recmaster": "leader", "setrecmasterrole": "setleaderrole"}

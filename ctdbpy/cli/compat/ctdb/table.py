# SPDX-License-Identifier: GPL-3.0-or-later
"""All commands of `ctdb`: their arguments, their module, and whether they need the daemon.

The command `do-this` is the function `do_do_this` of its module. The module is imported when the command
runs.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

_ANY: Final = 1000


@dataclass(frozen=True, slots=True)
class CommandSpec:
    """One command. arg_range: the minimum and maximum number of arguments."""

    name: str
    module: str
    arg_range: tuple[int, int]
    arguments: str
    text: str
    needs_daemon: bool = True
    is_remote: bool = True

    @property
    def function(self) -> str:
        return "do_" + self.name.replace("-", "_")


def _local(name: str, module: str, arg_range: tuple[int, int], arguments: str, text: str) -> CommandSpec:
    """A command that is always about this node: -n is refused."""
    return CommandSpec(name, module, arg_range, arguments, text, is_remote=False)


def _offline(name: str, module: str, arg_range: tuple[int, int], arguments: str, text: str) -> CommandSpec:
    """A command that needs no daemon."""
    return CommandSpec(name, module, arg_range, arguments, text, needs_daemon=False, is_remote=False)


# Upstream ignores superfluous arguments of some commands, and so does this table.
_ROWS: Final = (
    _offline("version", "nodes", (0, _ANY), "", "print the version"),
    CommandSpec("status", "nodes", (0, 0), "", "print nodes, generation, recovery mode and leader"),
    CommandSpec("uptime", "nodes", (0, _ANY), "", "print when the daemon started, and its last recovery"),
    CommandSpec("ping", "nodes", (0, _ANY), "", "check whether the daemon answers"),
    CommandSpec(
        "runstate",
        "nodes",
        (0, _ANY),
        "[setup|first_recovery|startup|running]",
        "print or check the run state",
    ),
    CommandSpec("getvar", "settings", (1, 1), "<name>", "print a tunable"),
    CommandSpec("setvar", "settings", (2, 2), "<name> <value>", "set a tunable"),
    CommandSpec("listvars", "settings", (0, 0), "", "print all tunables"),
    CommandSpec("statistics", "counters", (0, 0), "", "print the counters"),
    CommandSpec("statisticsreset", "counters", (0, 0), "", "reset the counters"),
    CommandSpec("stats", "counters", (0, 1), "[count]", "print the counters of past intervals"),
    CommandSpec("ip", "addresses", (0, 1), "[all]", "print public addresses and their nodes"),
    CommandSpec("ipinfo", "addresses", (1, 1), "<ip>", "print what is known about a public address"),
    CommandSpec("ifaces", "addresses", (0, 0), "", "print the interfaces for public addresses"),
    CommandSpec("setifacelink", "addresses", (2, 2), "<iface> up|down", "mark an interface as up or down"),
    CommandSpec("process-exists", "nodes", (1, 2), "<pid> [<srvid>]", "check that a process is a client"),
    CommandSpec("getdbmap", "databases", (0, 0), "", "print the attached databases"),
    CommandSpec(
        "getdbstatus", "databases", (1, 1), "<dbname|dbid>", "print kind, modes and health of a database"
    ),
    _local("catdb", "databases", (1, 1), "<dbname|dbid>", "print all records of a database in the cluster"),
    _local(
        "cattdb", "databases", (1, 1), "<dbname|dbid>", "print all records in this node's file of a database"
    ),
    CommandSpec("getcapabilities", "nodes", (0, 0), "", "print the roles that a node may have"),
    _local("pnn", "nodes", (0, _ANY), "", "print this node's number"),
    _local("lvs", "events", (1, 1), "leader|list|status", "print the state of LVS"),
    CommandSpec("setdebug", "settings", (1, 1), "ERROR|WARNING|NOTICE|INFO|DEBUG", "set the log level"),
    CommandSpec("getdebug", "settings", (0, 0), "", "print the log level"),
    _local("attach", "databases", (1, 2), "<dbname> [persistent|replicated]", "attach a database"),
    _local("detach", "databases", (1, _ANY), "<dbname|dbid> ...", "detach volatile databases"),
    CommandSpec("dumpmemory", "nodes", (0, _ANY), "", "print how the daemon uses memory"),
    CommandSpec("rddumpmemory", "nodes", (0, _ANY), "", "print the recovery component's memory use"),
    CommandSpec("getpid", "nodes", (0, _ANY), "", "print the daemon's process id"),
    CommandSpec("disable", "actions", (0, 0), "", "move public addresses away from a node"),
    CommandSpec("enable", "actions", (0, 0), "", "let a disabled node serve addresses again"),
    CommandSpec("stop", "actions", (0, 0), "", "take a node out of the cluster"),
    CommandSpec("continue", "actions", (0, 0), "", "take a stopped node back into the cluster"),
    CommandSpec("ban", "actions", (1, 1), "<bantime>", "keep a node out of the cluster for some seconds"),
    CommandSpec("unban", "actions", (0, 0), "", "lift a ban"),
    CommandSpec("shutdown", "actions", (0, 0), "", "shut down the daemon"),
    CommandSpec("recover", "actions", (0, 0), "", "recover the databases"),
    CommandSpec("sync", "actions", (0, 0), "", "the older name of ipreallocate"),
    CommandSpec("ipreallocate", "actions", (0, 0), "", "redistribute the public addresses"),
    CommandSpec("gratarp", "addresses", (2, 2), "<ip> <interface>", "announce an address to the network"),
    _offline("tickle", "tickles", (0, 2), "<srcip:port> <dstip:port>", "send a tickle ACK"),
    CommandSpec("gettickles", "tickles", (1, 2), "<ip> [<port>]", "print the tickle list of an address"),
    CommandSpec(
        "addtickle", "tickles", (0, 2), "<ip>:<port> <ip>:<port>", "add a connection to the tickle list"
    ),
    CommandSpec(
        "deltickle",
        "tickles",
        (0, 2),
        "<ip>:<port> <ip>:<port>",
        "remove a connection from the tickle list",
    ),
    CommandSpec("listnodes", "nodes", (0, 0), "", "print the nodes file", needs_daemon=False),
    _local("reloadnodes", "actions", (0, _ANY), "", "have all nodes read the nodes file again"),
    _local("moveip", "addresses", (2, 2), "<ip> <node>", "move a public address to a node"),
    CommandSpec("addip", "addresses", (2, 2), "<ip/mask> <iface>", "add a public address to a node"),
    CommandSpec("delip", "addresses", (1, 1), "<ip>", "delete a public address from a node"),
    _local("backupdb", "backups", (2, 2), "<dbname|dbid> <file>", "write a database into a file"),
    _local(
        "restoredb", "backups", (1, 2), "<file> [dbname]", "replace all records by those of a backup file"
    ),
    _offline("dumpdbbackup", "backups", (1, 1), "<file>", "print the records of a backup file"),
    _local("wipedb", "backups", (1, 1), "<dbname|dbid>", "remove all records of a database"),
    CommandSpec("leader", "nodes", (0, _ANY), "", "print the leader's number"),
    _offline(
        "event",
        "events",
        (0, _ANY),
        "run|status|script ...",
        "run event scripts, show their results, enable them",
    ),
    _offline(
        "scriptstatus",
        "events",
        (0, 1),
        "[init|setup|startup|monitor|takeip|releaseip|ipreallocated]",
        "print the results of an event's scripts",
    ),
    _local("natgw", "events", (1, 1), "leader|list|status", "print the state of the NAT gateway"),
    CommandSpec("getreclock", "settings", (0, 0), "", "print the cluster lock"),
    CommandSpec("setlmasterrole", "settings", (1, 1), "on|off", "let a node be lmaster, or not"),
    CommandSpec("setleaderrole", "settings", (1, 1), "on|off", "let a node be leader, or not"),
    CommandSpec("setdbreadonly", "databases", (1, 1), "<dbname|dbid>", "allow read-only copies of records"),
    CommandSpec(
        "setdbsticky", "databases", (1, 1), "<dbname|dbid>", "have nodes keep hot records for a while"
    ),
    _local("pfetch", "records", (2, 2), "<dbname|dbid> <key>", "print a record of a persistent database"),
    _local(
        "pstore", "records", (3, 3), "<dbname|dbid> <key> <value>", "store a record of a persistent database"
    ),
    _local("pdelete", "records", (2, 2), "<dbname|dbid> <key>", "delete a record of a persistent database"),
    _local("ptrans", "records", (1, 2), "<dbname|dbid> [<file>]", "change many records in one transaction"),
    CommandSpec("tfetch", "records", (2, 3), "<tdb-file> <key> [<file>]", "print a record of a TDB file"),
    CommandSpec(
        "tstore",
        "records",
        (3, 5),
        "<tdb-file> <key> <data> [<rsn> <dmaster>]",
        "store a record in a TDB file",
    ),
    _local(
        "readkey",
        "records",
        (2, 3),
        "<dbname|dbid> <key> [readonly]",
        "print a record of a volatile database",
    ),
    _local(
        "writekey", "records", (3, 3), "<dbname|dbid> <key> <value>", "store a record of a volatile database"
    ),
    _local("deletekey", "records", (2, 2), "<dbname|dbid> <key>", "delete a record of a volatile database"),
    _offline("checktcpport", "tickles", (1, 1), "<port>", "check that nothing listens on a TCP port"),
    _local("getdbseqnum", "databases", (1, 1), "<dbname|dbid>", "print the sequence number of a database"),
    CommandSpec(
        "nodestatus", "nodes", (0, 1), "[all|<pnn-list>]", "print the states of nodes, and exit with them"
    ),
    CommandSpec("dbstatistics", "counters", (1, 1), "<dbname|dbid>", "print the counters of a database"),
    _local(
        "reloadips", "addresses", (0, 1), "[all|<pnn-list>]", "have nodes read their public addresses again"
    ),
    # Upstream has it only after 4.17.
    _local(
        "pushrecord", "records", (3, 3), "<dbname|dbid> <key> <value>", "store a record on all nodes at once"
    ),
)

COMMANDS: Final = {row.name: row for row in _ROWS}

#: Names that commands had before Samba 4.16. Exporters and monitoring scripts still use them.
OLD_NAMES: Final = {"recmaster": "leader", "setrecmasterrole": "setleaderrole"}

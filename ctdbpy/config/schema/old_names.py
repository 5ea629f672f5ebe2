# SPDX-License-Identifier: GPL-3.0-or-later
"""Current names of options from before Samba 4.9 (shell variables) and before 4.16.

Source: ctdb/doc/examples/config_migrate.sh of Samba 4.9; ctdb.conf(5) of 4.15.
"""

from __future__ import annotations

from typing import Final, NamedTuple


class Replacement(NamedTuple):
    """The current option in ctdb.conf for an old name.

    old_value: If set, the only value of the old name that had an effect. value: What to write for it today.
    """

    section: str
    option: str
    old_value: str = ""
    value: str = ""


SETTINGS: Final = {
    "CTDB_NODE_ADDRESS": Replacement("cluster", "node address"),
    "CTDB_RECOVERY_LOCK": Replacement("cluster", "cluster lock"),
    "CTDB_TRANSPORT": Replacement("cluster", "transport"),
    "CTDB_CAPABILITY_RECMASTER": Replacement("cluster", "leader capability", "no", "false"),
    "CTDB_DEBUG_LOCKS": Replacement("database", "lock debug script"),
    "CTDB_DBDIR": Replacement("database", "volatile database directory"),
    "CTDB_DBDIR_PERSISTENT": Replacement("database", "persistent database directory"),
    "CTDB_DBDIR_STATE": Replacement("database", "state database directory"),
    "CTDB_DEBUG_HUNG_SCRIPT": Replacement("event", "debug script"),
    "CTDB_CAPABILITY_LMASTER": Replacement("legacy", "lmaster capability", "no", "false"),
    "CTDB_NOSETSCHED": Replacement("legacy", "realtime scheduling", "yes", "false"),
    "CTDB_SCRIPT_LOG_LEVEL": Replacement("legacy", "script log level"),
    "CTDB_START_AS_DISABLED": Replacement("legacy", "start as disabled", "yes", "true"),
    "CTDB_START_AS_STOPPED": Replacement("legacy", "start as stopped", "yes", "true"),
    "CTDB_LOGGING": Replacement("logging", "location"),
    "CTDB_DEBUGLEVEL": Replacement("logging", "log level"),
}
#: Tunables that are settings today, in lower case.
TUNABLES: Final = {
    "tdbmutexenabled": Replacement("database", "tdb mutexes", "0", "false"),
    "disableipfailover": Replacement("failover", "disabled", "1", "true"),
}
#: Old tunables that chose how addresses are distributed, and the IPAllocAlgorithm that does so today.
ALGORITHMS: Final = {("deterministicips", "1"): "0"}
#: Tunables that not even upstream's table has any more. A similar current name means something else.
REMOVED_TUNABLES: Final = frozenset({"noiptakeoverondisabled", "monitorretry"})
#: Names that ctdb.conf had from 4.9 to 4.15, and names that users often write by mistake.
RENAMED: Final = {
    "recmaster capability": "[cluster] leader capability",
    "file": "[logging] location = file:PATH",
    "log file": "[logging] location = file:PATH",
}
#: Event scripts by the name of the service in CTDB_MANAGES_*.
SCRIPTS: Final = {
    "samba": "50.samba",
    "winbind": "49.winbind",
    "nmb": "48.netbios",
    "apache2": "41.httpd",
    "httpd": "41.httpd",
    "clamd": "31.clamd",
    "iscsi": "70.iscsi",
    "nfs": "60.nfs",
    "vsftpd": "40.vsftpd",
}
REMOVED_VARIABLES: Final = frozenset(
    {
        "CTDB_BASE",
        "CTDB_PIDFILE",
        "CTDB_SOCKET",
        "CTDB_EVENT_SCRIPT_DIR",
        "CTDB_NOTIFY_SCRIPT",
        "CTDB_PUBLIC_INTERFACE",
        "CTDB_MAX_PERSISTENT_CHECK_ERRORS",
        "CTDB_SHUTDOWN_TIMEOUT",
        "CTDB_MONITOR_SWAP_USAGE",
        "CTDB_MONITOR_FREE_MEMORY",
        "CTDB_MONITOR_FREE_MEMORY_WARN",
    }
)
LIMITS: Final = frozenset({"CTDB_MAX_OPEN_FILES", "CTDB_SUPPRESS_COREFILE"})


def migration_hint(name: str) -> str:
    """How to write an old name today, for the message that it is ignored; "" for other names."""
    if name in RENAMED:
        return f"it is '{RENAMED[name]}' today"
    if name.startswith("CTDB_MANAGE"):
        script = SCRIPTS.get(name.removeprefix("CTDB_MANAGES_").lower(), "NAME")
        return f"'ctdbctl script enable {script}' does it today"
    if name in ("CTDB_NODES", "CTDB_PUBLIC_ADDRESSES"):
        return f"the file is always '{name.removeprefix('CTDB_').lower()}' beside this one today"
    if name in REMOVED_VARIABLES:
        return "there is no such option any more"
    if name in LIMITS:
        return "limits of the daemon are set in its systemd unit"
    replacement = SETTINGS.get(name) or TUNABLES.get(name.removeprefix("CTDB_SET_").lower())
    if replacement is not None:
        value = f" = {replacement.value}" if replacement.value else ""
        return f"it is '[{replacement.section}] {replacement.option}{value}' of ctdb.conf today"
    if name.startswith("CTDB_SET_"):
        return f"it is '{name.removeprefix('CTDB_SET_')}' in ctdb.tunables today"
    return "it belongs in script.options" if name.startswith("CTDB_") else ""

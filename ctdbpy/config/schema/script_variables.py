# SPDX-License-Identifier: GPL-3.0-or-later
"""The options of event scripts and their valid values.

Scripts check their options only when an event runs. With this table, errors are found earlier. A test
checks that the table has the options that the scripts and services read.
"""

from __future__ import annotations

import datetime
import difflib
import re
from collections.abc import Callable
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, ip_address
from typing import Final, NamedTuple

from ctdbpy.config.parsing.quantities import parse_bool
from ctdbpy.config.parsing.values import InvalidValue
from ctdbpy.config.schema.old_names import migration_hint

PORT_MAX: Final = 65535
PERCENT_MAX: Final = 100
#: Highest limit for the load, in percent. 100 is one process that always runs, for each CPU.
LOAD_MAX: Final = 10_000


class ValueRule(NamedTuple):
    """A description of the valid values, and a function that raises ValueError or InvalidValue for others."""

    description: str
    read: Callable[[str], object]


def number(minimum: int = 0, maximum: int | None = None) -> ValueRule:
    """A whole number from `minimum` to `maximum`."""

    def read(text: str) -> None:
        if int(text) < minimum or (maximum is not None and int(text) > maximum):
            raise ValueError

    return ValueRule(f"a whole number from {minimum}" + ("" if maximum is None else f" to {maximum}"), read)


def read_limits(text: str, maximum: int) -> tuple[int | None, int | None]:
    """Parse WARN[:UNHEALTHY]: the limits for a warning and for an unhealthy node. None means no limit.

    Raises ValueError.
    """
    warn, _, unhealthy = text.partition(":")
    return _parse_limit(warn, maximum), _parse_limit(unhealthy, maximum)


def read_directory_limits(word: str) -> tuple[str, int | None, int | None]:
    """Parse DIRECTORY:WARN[:UNHEALTHY]. Raises ValueError."""
    directory, colon, limits = word.partition(":")
    if not directory.startswith("/") or not colon:
        raise ValueError
    return directory, *read_limits(limits, PERCENT_MAX)


def read_time_of_day(text: str) -> datetime.time:
    """Parse HH:MM. Raises ValueError."""
    if (found := re.fullmatch(r"([0-9]{1,2}):([0-9]{2})", text)) is None:
        raise ValueError
    return datetime.time(int(found[1]), int(found[2]))


def _parse_limit(text: str, maximum: int) -> int | None:
    if text and not 0 <= int(text) <= maximum:
        raise ValueError
    return int(text) if text else None


def _choice(*words: str) -> ValueRule:
    def read(text: str) -> None:
        if text not in words:
            raise ValueError

    return ValueRule(" or ".join(f"'{word}'" for word in words), read)


def _list_of(read: Callable[[str], object]) -> Callable[[str], object]:
    return lambda text: [read(word) for word in text.split()]


def _parse_cidr(text: str) -> IPv4Interface:
    if "/" not in text:
        raise ValueError
    return IPv4Interface(text)


def _check_route(text: str) -> None:
    destination, at, gateway = text.partition("@")
    IPv4Network(destination)
    if at:
        IPv4Address(gateway)


def _check_thresholds(text: str) -> None:
    if re.fullmatch(r"[0-9]*(:[0-9]*)?", text) is None:
        raise ValueError


def _check_absolute(text: str) -> None:
    if not text.startswith("/"):
        raise ValueError


_FLAG: Final = ValueRule("'yes' or 'no'", parse_bool)
_TEXT: Final = ValueRule("", str)
_PORT: Final = number(1, PORT_MAX)
_ROUTING_TABLE: Final = number(1, 0xFFFFFFFF)

VARIABLES: Final = {
    "CTDB_BACKUP_DIR": ValueRule("an absolute path", _check_absolute),
    "CTDB_BACKUP_KEEP": number(1),
    "CTDB_BACKUP_SECRETS": _FLAG,
    "CTDB_BACKUP_TIME": ValueRule("a time of day, as 03:00", read_time_of_day),
    "CTDB_CLAMD_SOCKET": _TEXT,
    "CTDB_DOMAIN_CHECK_INTERVAL": number(1),
    "CTDB_GANESHA_CONF": _TEXT,
    "CTDB_GANESHA_LOG": _TEXT,
    "CTDB_ISCSI_TARGETS": _TEXT,
    "CTDB_ISCSI_TIMEOUT": number(1, 20),
    "CTDB_LVS_NODES": _TEXT,
    "CTDB_LVS_PUBLIC_IFACE": _TEXT,
    "CTDB_LVS_PUBLIC_IP": ValueRule("an IPv4 address", IPv4Address),
    "CTDB_MAX_CORRUPT_DB_BACKUPS": number(),
    "CTDB_MONITOR_FILESYSTEM_USAGE": ValueRule(
        "DIRECTORY:WARN[:UNHEALTHY] in percent, several with spaces between", _list_of(read_directory_limits)
    ),
    "CTDB_MONITOR_HOSTS": _TEXT,
    "CTDB_MONITOR_LOAD": ValueRule(
        f"WARN[:UNHEALTHY] in percent, each up to {LOAD_MAX}", lambda text: read_limits(text, LOAD_MAX)
    ),
    "CTDB_MONITOR_MEMORY_USAGE": ValueRule(
        "WARN[:UNHEALTHY] in percent", lambda text: read_limits(text, PERCENT_MAX)
    ),
    "CTDB_MONITOR_MPDEVICES": _TEXT,
    "CTDB_NATGW_DEFAULT_GATEWAY": ValueRule("an IPv4 address", IPv4Address),
    "CTDB_NATGW_NODES": _TEXT,
    "CTDB_NATGW_PRIVATE_NETWORK": ValueRule(
        "a network as 192.168.1.0/24", lambda text: IPv4Network(text, strict=False)
    ),
    "CTDB_NATGW_PUBLIC_IFACE": _TEXT,
    "CTDB_NATGW_PUBLIC_IP": ValueRule("an address with its mask, as 10.0.0.227/24", _parse_cidr),
    "CTDB_NATGW_STATIC_ROUTES": ValueRule(
        "NETWORK/MASK[@GATEWAY], several with spaces between", _list_of(_check_route)
    ),
    "CTDB_NFS_CALLOUT": _TEXT,
    "CTDB_NFS_CHECKS_DIR": _TEXT,
    "CTDB_NFS_LOCK_PORT": _PORT,
    "CTDB_NFS_MOUNT_PORT": _PORT,
    "CTDB_NFS_RELEASE_TIMEOUT": number(0, 480),
    "CTDB_NFS_SERVER": _choice("kernel", "ganesha"),
    "CTDB_NFS_SERVER_NAMES": _TEXT,
    "CTDB_NFS_SKIP_SHARE_CHECK": _FLAG,
    "CTDB_NFS_STATD_DIR": _TEXT,
    "CTDB_NFS_STATUS_PORT": _PORT,
    "CTDB_NFS_THREADS": number(1, 10000),
    "CTDB_PARTIALLY_ONLINE_INTERFACES": _FLAG,
    "CTDB_PERSISTENT_DB_BACKUP_DIR": ValueRule("an absolute path", _check_absolute),
    "CTDB_PERSISTENT_DB_BACKUP_LIMIT": number(1),
    "CTDB_PERSISTENT_DB_BACKUP_MODE": ValueRule("an octal mode, as 0700", lambda text: int(text, 8)),
    "CTDB_PER_IP_ROUTING_CONF": _TEXT,
    "CTDB_PER_IP_ROUTING_RULE_PREF": number(1, 32765),
    "CTDB_PER_IP_ROUTING_TABLE_ID_HIGH": _ROUTING_TABLE,
    "CTDB_PER_IP_ROUTING_TABLE_ID_LOW": _ROUTING_TABLE,
    "CTDB_RPCINFO_LOCALHOST": _TEXT,
    "CTDB_RPCINFO_LOCALHOST6": _TEXT,
    "CTDB_SAMBA_CHECK_PORTS": ValueRule("TCP ports, separated by spaces", _list_of(_PORT.read)),
    "CTDB_SAMBA_CHECK_SESSION": _FLAG,
    "CTDB_SAMBA_CHECK_TIMEOUT": number(1),
    "CTDB_SKIP_SERVICES": _TEXT,
    "CTDB_SHARE_USAGE_WARNING": number(1, 100),
    "CTDB_SAMBA_INTERFACES_EXTRA": _TEXT,
    "CTDB_SAMBA_INTERFACES_FILE": _TEXT,
    "CTDB_SAMBA_SKIP_ADDRESSES": ValueRule("IP addresses, separated by spaces", _list_of(ip_address)),
    "CTDB_SAMBA_SKIP_SHARE_CHECK": _FLAG,
    "CTDB_SERVICE_CLAMD": _TEXT,
    "CTDB_SERVICE_HTTPD": _TEXT,
    "CTDB_SERVICE_MANAGER": _choice("systemd", "commands"),
    "CTDB_SERVICE_NMB": _TEXT,
    "CTDB_SERVICE_RESTARTS": number(),
    "CTDB_SERVICE_SAMBA_DCERPCD": _TEXT,
    "CTDB_SERVICE_SMB": _TEXT,
    "CTDB_SERVICE_VSFTPD": _TEXT,
    "CTDB_SERVICE_WINBIND": _TEXT,
    "CTDB_START_ISCSI_SCRIPTS": _TEXT,
    "CTDB_SYS_ETCDIR": _TEXT,
    "CTDB_VARDIR": _TEXT,
    "CTDB_VSFTPD_MONITOR_THRESHOLDS": ValueRule("WARN:UNHEALTHY, two numbers", _check_thresholds),
}
#: Options of upstream's scripts and callouts that are not needed here.
WITHOUT_EFFECT: Final = frozenset(
    {
        "CTDB_DEBUG_HUNG_SCRIPT_LOGFILE",
        "CTDB_DEBUG_HUNG_SCRIPT_STACKPAT",
        "CTDB_GANESHA_REC_SUBDIR",
        "CTDB_INIT_STYLE",
        "CTDB_KILLTCP_DEBUGLEVEL",
        "CTDB_KILLTCP_USE_SS_KILL",
        "CTDB_NFS_CALLOUT_STATE_DIR",
        "CTDB_NFS_DISTRO_STYLE",
        "CTDB_NFS_EXPORTS_FILE",
        "CTDB_NFS_SERVICE",
        "CTDB_NFS_SHARED_STATE_DIR",
        "CTDB_NFS_STATE_FS_TYPE",
        "CTDB_NFS_STATE_MNT",
        "CTDB_STATD_CALLOUT_CONFIG_FILE",
        "CTDB_STATD_CALLOUT_SHARED_STORAGE",
    }
)


def why_invalid(name: str, value: str) -> str:
    """What the option's value must be, "" if `value` is valid or the option is unknown."""
    rule = VARIABLES.get(name)
    if rule is None or not value:
        return ""
    try:
        rule.read(value)
    except (ValueError, InvalidValue):
        return f"it must be {rule.description}"
    return ""


def why_unknown(name: str) -> str:
    """Why the option has no effect, "" if a script reads it or its name does not begin with CTDB_."""
    if not name.startswith("CTDB_") or name in VARIABLES or name in WITHOUT_EFFECT:
        return ""
    similar = difflib.get_close_matches(name, VARIABLES, n=1, cutoff=0.85)
    if similar:
        return f"no event script knows it; did you mean '{similar[0]}'?"
    old = migration_hint(name)
    return old if "script.options" not in old else "no event script knows it"

# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the changes to a configuration that only an administrator of the host may make.

These are the ones that decide which programs run as root. A plain link between nodes proves no more than the
peer's address. So a cluster file that arrives over one may change numbers, addresses and options, but not
name a program or set a variable that could lead to one.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import PurePosixPath
from typing import Final

from ctdbpy.config.facts import FENCE, IGNORED, SERVICE, Facts, changes

_LOG: Final = "[logging] location"
_LOCK: Final = "[cluster] cluster lock"
_STORAGE_DRIVER: Final = "[cluster] storage driver"
#: Settings that name a program, or a directory in which the daemon creates files.
_PRIVILEGED_SETTINGS: Final = frozenset(
    {
        "[cluster] fence command",
        "[cluster] watchdog",
        "[cluster] disk heartbeat",
        "[database] volatile database directory",
        "[database] persistent database directory",
        "[database] state database directory",
        "[database] lock debug script",
        "[event] debug script",
    }
)
#: Names of variables that event scripts only use as text, not to find programs or files.
_SAFE_VARIABLE: Final = re.compile(
    r"CTDB_(?!\w*(?:BASE|BIN|CALLOUT|COMMAND|CONF|DIR|ETC|EXEC|FILE|HELPER|HOOK|MANAGER|PATH|PROG"
    r"|SCRIPT|SERVICE|SOCKET|STYLE))\w+"
)
#: Values that no shell treats as more than words, even if a script does not quote them.
_SAFE_VALUE: Final = re.compile(r"[\w ,.:%+@=/-]*", re.ASCII)


def needs_administrator(before: Facts, after: Facts) -> list[str]:
    """Names of the facts whose new value only an administrator of the host may set."""
    return [
        name for name, _old, new in changes(before, after) if new is not None and _is_privileged(name, new)
    ]


def _is_privileged(name: str, value: str) -> bool:
    if name.startswith(SERVICE):
        return (
            _SAFE_VARIABLE.fullmatch(name.rpartition(" ")[2]) is None or _SAFE_VALUE.fullmatch(value) is None
        )
    # A later release may take an entry that this one ignores for the name of a program.
    if name.startswith((FENCE, IGNORED)):
        return True
    if name == _LOCK:
        return value.startswith("!")
    if name == _STORAGE_DRIVER:
        # A program, a ceph.conf, which can name plugins, or a file that root reads.
        return value.startswith("/") or "conf=" in value or "keyring=" in value
    if name == _LOG:
        return any(_is_suspicious_log_path(path) for path in _paths(value))
    return name in _PRIVILEGED_SETTINGS and value not in ("default", "none")


def _paths(location: str) -> Iterator[PurePosixPath]:
    kind, _colon, path = location.partition(":")
    if kind == "file" and path not in ("", "-"):
        yield PurePosixPath(path)


def _is_suspicious_log_path(path: PurePosixPath) -> bool:
    """True if the path does not look like a log, or is a system path. The daemon appends to it as root."""
    looks_like_log = path.name.startswith("log") or path.suffix == ".log"
    return not looks_like_log or ".." in path.parts or path.parts[1:2] in (("etc",), ("root",), ("usr",))

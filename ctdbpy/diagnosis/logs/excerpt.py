# SPDX-License-Identifier: GPL-3.0-or-later
"""The node action that reads a log of this node. It needs neither a quorum nor a database."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.diagnosis.logs import known_secrets, reader
from ctdbpy.diagnosis.logs.reader import LEVELS, Entry
from ctdbpy.errors import InvalidArgument
from ctdbpy.host.process.pidfile import find_holder
from ctdbpy.runtime import configured, service_control, typed_json
from ctdbpy.runtime.node import Node
from ctdbpy.servers.api.subject import AUDIT_LOG

SOURCES: Final = ("daemon", "api", "samba", "winbind")
LINES_MAX: Final = 2000
#: The longest text to search for.
TEXT_MAX: Final = 200

#: In JSON a character can take 12 bytes, and the result of an action has at most 4 MiB.
_CHARACTERS_MAX: Final = 300_000
_TIMEOUT_S: Final = 6.0
_SAMBA_LOGS: Final = {"samba": "/var/log/samba/log.smbd", "winbind": "/var/log/samba/log.winbindd"}


@dataclass(slots=True)
class Excerpt:
    """lines: the time, level and text of each, the oldest first. warning: why some may be missing."""

    location: str
    lines: list[tuple[float | None, str, str]] = field(default_factory=list)
    warning: str = ""


def check(source: str, lines: int, level: str, text: str) -> None:
    """Raise InvalidArgument unless `read` takes these arguments."""
    if source not in SOURCES:
        raise InvalidArgument(f"cannot read the log {source!r}: there are {', '.join(SOURCES)}")
    if level and level not in LEVELS:
        raise InvalidArgument(f"cannot use the level {level!r}: there are {', '.join(LEVELS)}")
    if not 1 <= lines <= LINES_MAX:
        raise InvalidArgument(f"cannot read {lines} lines of a log: give 1 to {LINES_MAX}")
    if len(text) > TEXT_MAX:
        raise InvalidArgument(f"cannot search a log for more than {TEXT_MAX} characters")


def read(node: Node, *, source: str, lines: int, level: str, text: str) -> object:
    """Returns an `Excerpt`, for JSON. Raises ClientError."""
    check(source, lines, level, text)
    excerpt = Excerpt(_location(node, source))
    entries: Iterable[Entry] = reader.entries(excerpt.location, None if level or text else lines)
    if source in _SAMBA_LOGS:
        # At its debug levels Samba dumps packets and keys, which no pattern would find.
        entries = (each for each in entries if each.level not in ("DEBUG", ""))
    levels = LEVELS[: LEVELS.index(level) + 1] if level else (*LEVELS, "")
    wanted, mask = text.casefold(), known_secrets.SecretMask(known_secrets.of_node(node))
    deadline_s, characters = time.monotonic() + _TIMEOUT_S, 0
    for entry in entries:
        if time.monotonic() > deadline_s or characters > _CHARACTERS_MAX:
            excerpt.warning = "older lines are left out: they are too long, or take too long to search"
            break
        if entry.level not in levels or wanted not in entry.text.casefold():
            continue
        masked = mask.apply(entry.text)
        # Otherwise a search would tell a secret, one character after the other.
        if wanted in masked.casefold():
            excerpt.lines.append((entry.time_s, entry.level, masked))
            characters += len(masked)
        if len(excerpt.lines) == lines:
            break
    excerpt.lines.reverse()
    return typed_json.encode(excerpt)


def _location(node: Node, source: str) -> str:
    if source in _SAMBA_LOGS:
        return f"file:{_SAMBA_LOGS[source]}"
    if source == "api":
        # Without systemd, the API's standard error is not kept.
        return "unit:ctdbpy-api" if service_control.is_systemd(node) else f"file:{AUDIT_LOG}"
    # The variable has what the daemon runs with, even if its configuration has changed or is broken.
    location = node.option("CTDB_LOGGING") or configured.settings(node).log_location
    if location in ("file:", "file:-"):
        with suppress(OSError):
            stderr = os.readlink(f"/proc/{find_holder(node.default_paths.pidfile)}/fd/2")
            if os.path.isfile(stderr):
                return f"file:{stderr}"
    return location

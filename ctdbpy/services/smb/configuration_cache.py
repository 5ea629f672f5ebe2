# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps the output of testparm between events, together with checksums of what it was made from.

testparm takes seconds for thousands of shares, and hangs with the registry or with a file on a cluster file
system. So a health check uses the cached output, and has it renewed in the background.

    load       the last configuration that loaded; never waits
    current    the same if it is provably new, and otherwise `read_now`
    read_now   runs testparm
"""

from __future__ import annotations

import os
import re
import time
import zlib
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.errors import CheckError, ClientError, ServiceError
from ctdbpy.services.runtime import commands, configured
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.state import StateFile
from ctdbpy.services.smb import testparm
from ctdbpy.services.smb.smb_conf import SambaConfiguration
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

_DAEMON_TIMEOUT_S: Final = 2
#: The checksums miss some includes: those with a variable, and all but the last of a section in the registry.
#: So `current` trusts them only for about as long as one command takes.
_CURRENT_FOR_S: Final = 5
_INCLUDE: Final = re.compile(r"(?im)^[ \t]*(?:include|config *file)[ \t]*=[ \t]*(/.*\S)")
# $1: the cache file. $2: the registry's sequence number. If another refresh runs, this one exits at once.
# testparm takes seconds for thousands of shares, so it runs only if a file or the registry has changed, and
# once an hour for an include that was missed. The shell writes the file, because testparm does not notice a
# full disk.
_REFRESH_SCRIPT: Final = rf"""
exec 9>"$1.lock"
flock -n 9 || exit 0
includes() {{
    tr -d '\r' <"$1" | sed -nE 's,^\s*(include|config *file)\s*=\s*(/.*\S)\s*$,\2,Ip' | sort -u |
        while read -r file; do echo "$file"; [ -z "$2" ] || includes "$file" "${{2#.}}"; done
}}
stamp() {{
    main=$(sed -n 's/^Load smb config files from //p' "$1.said")
    {{ echo "$main"; includes "$main" ...; includes "$1" ...; }} | sort -u |
        xargs -d '\n' stat -Lc '%n %i %s %z'
    echo "$2 $(date +%H)"
}}
now=$(stamp "$@" 2>&1)
if [ -s "$1" ] && [ -s "$1.said" ] && [ "$now" = "$(cat "$1.stamp")" ]; then exit 0; fi
if output=$(timeout -k 1 {testparm.TIMEOUT_S} testparm -v -s 2>"$1.said"); then
    printf '%s\n' "$output" >"$1.new" && mv "$1.new" "$1" && rm -f "$1.trouble" &&
        printf %s "$now" >"$1.stamp"
else
    echo "exit status $?" >>"$1.said"
    mv "$1.said" "$1.trouble"
fi
"""


@dataclass(frozen=True, slots=True)
class _Sources:
    """What testparm reads.

    files: by path, a checksum; None for a file that cannot be read.
    registry: the sequence number of registry.tdb; None if the daemon does not answer.
    """

    files: dict[str, int | None]
    registry: int | None


@dataclass(frozen=True, slots=True)
class _Origin:
    """How the cached output came about.

    checksum: of the output, which another process may have replaced. roots: the files that testparm names.
    sources: as they were before testparm started, so that a change during its run counts as a later one.
    """

    checksum: int
    roots: list[str]
    sources: _Sources
    read_at_s: float


_ORIGIN: Final = StateFile("samba/smb.conf.origin", _Origin)


def load(event: ScriptEvent) -> SambaConfiguration | None:
    """The cached configuration; None if there is none yet."""
    cached = text(event)
    return _parse(cached) if cached else None


def text(event: ScriptEvent) -> str:
    """The cached output; "" if there is none yet."""
    try:
        return _file(event).read_text(encoding="utf-8", errors="replace").strip()
    except FileNotFoundError:
        return ""


def checksum(event: ScriptEvent) -> int:
    """A number that changes with the cached output."""
    return zlib.crc32(text(event).encode())


def current(event: ScriptEvent) -> SambaConfiguration:
    """The configuration as it is now. The steps of a command share one run of testparm. Raises CheckError."""
    cached = load(event) if _is_up_to_date(event, _CURRENT_FOR_S) else None
    # A Samba that is not clustered has its own registry, of whose changes the daemon knows nothing.
    if cached is not None and cached.value("global", "clustering") == "yes":
        return cached
    return read_now(event)


def read_now(event: ScriptEvent) -> SambaConfiguration:
    """Run testparm, and cache its output. Raises CheckError, and OSError if the node's disk is full."""
    last = _ORIGIN.read(event)
    sources = _Sources(_read_files(last.roots if last else ()), _registry_seqnum(event))
    try:
        dump = testparm.dump()
    except ServiceError as error:
        raise CheckError(str(error)) from None

    output = dump.text.strip()
    if output != text(event):
        _store(event, dump.text)
    _file(event).with_name("smb.conf.trouble").unlink(missing_ok=True)
    roots = sorted({dump.main_file, *_INCLUDE.findall(output)})
    _ORIGIN.try_write(event, _Origin(zlib.crc32(output.encode()), roots, sources, time.monotonic()))
    return _parse(output)


def invalidate(event: ScriptEvent) -> None:
    """Delete the cached output, so that the next event runs testparm."""
    _file(event).unlink(missing_ok=True)


def refresh(event: ScriptEvent) -> None:
    """In the background, run testparm for the next event if the configuration may have changed."""
    seqnum = _registry_seqnum(event)
    number = time.time() if seqnum is None else seqnum
    commands.spawn_detached(["sh", "-c", _REFRESH_SCRIPT, "sh", str(_file(event)), str(number)])


def refresh_error(event: ScriptEvent) -> str | None:
    """Why the last refresh failed; None if it succeeded."""
    try:
        output = _file(event).with_name("smb.conf.trouble").read_text(encoding="utf-8", errors="replace")
    except FileNotFoundError:
        return None
    return "; ".join(output.split("\n")[-3:-1])


def _is_up_to_date(event: ScriptEvent, age_max_s: float) -> bool:
    """Whether testparm would print the cached output again. This may hang in a file system."""
    origin = _ORIGIN.read(event)
    if origin is None or origin.checksum != checksum(event) or origin.sources.registry is None:
        return False
    if not 0 <= time.monotonic() - origin.read_at_s < age_max_s:
        return False
    return origin.sources == _Sources(_read_files(origin.roots), _registry_seqnum(event))


def _read_files(roots: Iterable[str]) -> dict[str, int | None]:
    """The checksums of these files, and of all that they include."""
    checksums: dict[str, int | None] = {}
    pending = list(roots)
    while pending:
        path = pending.pop()
        if path in checksums:
            continue
        checksums[path] = None
        if os.path.isfile(path):
            with suppress(OSError):
                content = Path(path).read_bytes()
                checksums[path] = zlib.crc32(content)
                pending += _INCLUDE.findall(os.fsdecode(content))
    return checksums


def _registry_seqnum(event: ScriptEvent) -> int | None:
    try:
        with Connection(configured.daemon_socket(event), timeout_s=_DAEMON_TIMEOUT_S) as connection:
            return connection.try_ask(Control.GET_DB_SEQNUM, db_id_of("registry.tdb")) or 0
    except ClientError:
        return None


def _store(event: ScriptEvent, output: str) -> None:
    temporary = _file(event).with_suffix(f".{os.getpid()}")
    try:
        temporary.write_text(output, encoding="utf-8")
        temporary.rename(_file(event))
    finally:
        temporary.unlink(missing_ok=True)


@lru_cache(maxsize=1)
def _parse(output: str) -> SambaConfiguration:
    """Parse an output only once, although many parts of a health check ask for it."""
    return SambaConfiguration.parse(output)


def _file(event: ScriptEvent) -> Path:
    return event.state_dir("samba") / "smb.conf"

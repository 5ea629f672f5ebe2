# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads the end of a log, from a file or from the journal. Functions raise ClientError.

A location is `file:PATH`, `syslog[:METHOD]` for the daemon's lines in the journal, or `unit:NAME`.
"""

from __future__ import annotations

import json
import os
import re
import stat
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Final

from ctdbpy.errors import ClientError, ProgramError
from ctdbpy.programs import run_program

#: The most severe first.
LEVELS: Final = ("ERROR", "WARNING", "NOTICE", "INFO", "DEBUG")
#: So much of a log is searched.
BYTES_MAX: Final = 8 << 20
JOURNAL_ENTRIES_MAX: Final = 10_000

#: More than an average entry has.
_ENTRY_BYTES: Final = 1024
_JOURNAL_TIMEOUT_S: Final = 5.0
#: The agent and event scripts use the second name while the daemon is down.
_IDENTIFIERS: Final = ("--identifier=ctdbpyd", "--identifier=ctdbpy")
#: By syslog's severity.
_SEVERITIES: Final = ("ERROR",) * 4 + LEVELS[1:]
#: By Samba's debug level. Source: lib/util/debug.h.
_SAMBA_LEVELS: Final = ("ERROR", "WARNING", "NOTICE", "NOTICE", "INFO", "INFO")
_LEVEL: Final = f"(?P<level>{'|'.join(LEVELS)}|CRITICAL)"
#: As `host.logging.lines.LineFormatter` writes it. ctdbd's lines have no level.
_DAEMON_LINE: Final = re.compile(rf"(?P<time>\d{{4}}-\d\d-\d\dT\S+) \S+ [\w.-]+\[\d+\]: (?:{_LEVEL}: )?")
#: The lines of ctdbpy-api in the journal, and in its audit log.
_API_LINE: Final = re.compile(rf"{_LEVEL}:? ")
_AUDIT_LINE: Final = re.compile(r"(?P<time>\d{4}-\d\d-\d\d[T ][\d:,.+Z-]+) ")
_SAMBA_HEADER: Final = re.compile(r"\[(?P<time>\d{4}/\d\d/\d\d [\d:.]+), +(?P<level>\d{1,4})[],]")


@dataclass(frozen=True, slots=True)
class Entry:
    """One message. time_s: Unix time. level: one of `LEVELS`, or "". raw: its lines as the log has them."""

    time_s: float | None
    level: str
    text: str
    raw: str


def entries(location: str, needed: int | None = None) -> Iterator[Entry]:
    """The entries of a log, the newest first. A file is continued by the one that was rotated last.

    needed: The caller takes no more than this. Without it, it searches.
    """
    kind, _colon, rest = location.partition(":")
    if kind == "file" and rest not in ("", "-"):
        return _file_entries(rest, max(BYTES_MAX, (needed or 0) * _ENTRY_BYTES))
    return _journal_entries(_journal_filter(location), needed or JOURNAL_ENTRIES_MAX)


def follow_argv(location: str, lines: int) -> list[str]:
    """The command that prints the last lines of a log, and then each new one."""
    kind, _colon, rest = location.partition(":")
    if kind == "file" and rest not in ("", "-"):
        return ["tail", f"--lines={lines}", "--follow", "--", rest]
    return ["journalctl", "--no-pager", *_journal_filter(location), f"--lines={lines}", "--follow"]


def parse(line: str) -> Entry:
    """A line in any of the formats that our logs and Samba's have."""
    if line.startswith("{"):
        with suppress(ValueError, KeyError, TypeError, RecursionError):
            fields = json.loads(line)
            return Entry(_parse_time(str(fields["time"])), _level(fields["level"]), str(fields["text"]), line)
    if header := _SAMBA_HEADER.match(line):
        number = int(header["level"])
        level = _SAMBA_LEVELS[number] if number < len(_SAMBA_LEVELS) else "DEBUG"
        # The rest of a header names the place in Samba's source. The message follows in indented lines.
        return Entry(_parse_time(header["time"].replace("/", "-")), level, "", line)
    for pattern in (_DAEMON_LINE, _API_LINE, _AUDIT_LINE):
        if head := pattern.match(line):
            found = head.groupdict("")
            return Entry(
                _parse_time(found.get("time", "")), _level(found.get("level")), line[head.end() :], line
            )
    return Entry(None, "", line, line)


def _file_entries(path: str, bytes_max: int) -> Iterator[Entry]:
    try:
        data, is_whole = _read_end(path, bytes_max)
    except OSError as error:
        raise ClientError(f"cannot read the log '{path}': {error.strerror}") from None
    yield from _split(data, is_whole=is_whole)
    if is_whole:
        try:
            data, is_whole = _read_end(f"{path}.1", bytes_max - len(data))
        except OSError:
            return
        yield from _split(data, is_whole=is_whole)


def _read_end(path: str, bytes_max: int) -> tuple[bytes, bool]:
    """The last bytes of a file, and whether they are all that it has."""
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY), "rb") as file:
        status = os.fstat(file.fileno())
        if not stat.S_ISREG(status.st_mode):
            raise ClientError(f"cannot read the log '{path}': it is not a plain file")
        start = file.seek(max(0, status.st_size - bytes_max))
        return file.read(status.st_size - start), start == 0


def _split(data: bytes, *, is_whole: bool) -> Iterator[Entry]:
    """Indented lines belong to the line before them. An entry whose beginning is cut off is left out."""
    lines = data.split(b"\n")[0 if is_whole else 1 :]
    continued: list[str] = []
    for each in reversed(lines):
        # A power failure can leave NUL bytes in place of the last lines.
        line = each.strip(b"\0\r").decode(errors="replace")
        if line.startswith((" ", "\t")):
            continued.append(line)
        elif line:
            entry, more = parse(line), continued[::-1]
            text = "\n".join([entry.text, *(each.removeprefix("  ") for each in more)]).lstrip("\n")
            yield replace(entry, text=text, raw="\n".join([line, *more]))
            continued = []


def _journal_filter(location: str) -> tuple[str, ...]:
    kind, _colon, rest = location.partition(":")
    if kind == "unit":
        return (f"--unit={rest}",)
    # systemd puts the daemon's standard error into the journal, too.
    if kind in ("syslog", "file"):
        return _IDENTIFIERS
    raise ClientError(f"cannot read the log: it goes to '{location}'")


def _journal_entries(matches: tuple[str, ...], count: int) -> Iterator[Entry]:
    argv = ["journalctl", "--no-pager", "--quiet", "--reverse", "--output=json", f"--lines={count}", *matches]
    argv.append("--output-fields=MESSAGE,PRIORITY,SYSLOG_IDENTIFIER,_PID,_HOSTNAME")
    try:
        output = run_program(argv, timeout_s=_JOURNAL_TIMEOUT_S, check=True, title="journalctl").stdout
    except ProgramError as error:
        raise ClientError(f"cannot read the journal: {error}") from None
    for line in output.splitlines():
        with suppress(ValueError, KeyError, TypeError, IndexError):
            yield _from_journal(json.loads(line))


def _from_journal(fields: dict[str, object]) -> Entry:
    """Source: "Journal JSON Format" of systemd. A message that is no text is an array, a long one null."""
    message = fields["MESSAGE"]
    if isinstance(message, list):
        message = bytes(message).decode(errors="replace")
    text = "(a message that is too long to show)" if message is None else str(message)
    time_s = int(str(fields["__REALTIME_TIMESTAMP"])) / 1e6
    inner = parse(text)
    level = inner.level or _SEVERITIES[int(str(fields.get("PRIORITY", 6)))]
    origin = f"{fields.get('_HOSTNAME', '')} {fields.get('SYSLOG_IDENTIFIER', '')}[{fields.get('_PID', '')}]"
    return Entry(
        time_s, level, inner.text, f"{datetime.fromtimestamp(time_s):%b %d %H:%M:%S} {origin}: {text}"
    )


def _level(name: object) -> str:
    if name == "CRITICAL":
        return "ERROR"
    return str(name) if name in LEVELS else ""


def _parse_time(text: str) -> float | None:
    """A time without a zone is one of this host."""
    try:
        return datetime.fromisoformat(text).timestamp()
    except (ValueError, OverflowError, OSError):
        return None

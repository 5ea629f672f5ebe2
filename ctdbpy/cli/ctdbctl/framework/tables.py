# SPDX-License-Identifier: GPL-3.0-or-later
"""Formats answers: one line per field, lists as tables that fit the terminal. Nothing here prints."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

from ctdbpy.wire.text import printable

#: Shown for an unknown or empty value.
EMPTY_CELL: Final = "-"
#: Shown for a list that admits all because it is empty.
EVERYBODY: Final = "everybody"
_GAP: Final = "  "
#: A column is not made narrower than this.
_MIN_COLUMN_WIDTH: Final = 8

#: Adds colour to a cell. It gets the name of the column and the cell's text.
Colourizer = Callable[[str, str], str]


def no_colour(_column: str, text: str) -> str:
    """No colour."""
    return text


def format_answer(
    answer: Mapping[str, Any], width: int | None = None, colourize: Colourizer = no_colour
) -> str:
    """An answer as text. Lists of records become tables; all other fields are lines above them."""
    fields = {name: value for name, value in answer.items() if not _is_rows(value)}
    tables = [value for value in answer.values() if _is_rows(value)]
    parts = [format_fields(fields, colourize)] if fields else []
    parts += [format_table(rows, width, colourize) for rows in tables]
    return "\n".join(part for part in parts if part)


def format_fields(fields: Mapping[str, Any], colourize: Colourizer = no_colour) -> str:
    """One line for each field, with aligned values."""
    if not fields:
        return ""
    widest = max(len(name) for name in fields) + 1
    lines = []
    for name, value in fields.items():
        label = f"{name.replace('_', ' ')}:"
        lines.append(f"{label:<{widest}} {colourize(name, format_cell(value))}\n")
    return "".join(lines)


def format_table(
    rows: Sequence[Mapping[str, Any]], width: int | None = None, colourize: Colourizer = no_colour
) -> str:
    """A table of records that have the same fields, no line of it longer than `width`."""
    if not rows:
        return ""
    columns = list(rows[0])
    cells = [[format_cell(row.get(column)) for column in columns] for row in rows]
    titles = [column.replace("_", " ").upper() for column in columns]
    widths = [max(len(line[number]) for line in (titles, *cells)) for number in range(len(columns))]
    _shrink_to_fit(widths, width)
    is_number = [all(_is_number(row.get(column)) for row in rows) for column in columns]

    def line(texts: Sequence[str], colour: Colourizer) -> str:
        parts = []
        for column, text, column_width, right in zip(columns, texts, widths, is_number, strict=True):
            text = text if len(text) <= column_width else f"{text[: column_width - 1]}…"
            padding = " " * (column_width - len(text))
            coloured = colour(column, text)
            parts.append(padding + coloured if right else coloured + padding)
        return _GAP.join(parts).rstrip() + "\n"

    return line(titles, no_colour) + "".join(line(each, colourize) for each in cells)


def format_cell(value: object) -> str:
    """Format a value for display."""
    match value:
        case None | "":
            return EMPTY_CELL
        case bool():
            return "yes" if value else "no"
        case float():
            return f"{value:.6f}".rstrip("0").rstrip(".")
        case str():
            return printable(value)
        case Mapping():
            return ", ".join(f"{name} {format_cell(each)}" for name, each in value.items()) or EMPTY_CELL
        case Sequence():
            return ", ".join(format_cell(each) for each in value) or EMPTY_CELL
        case _:
            return printable(str(value))


def file_label(hot_record: Mapping[str, Any]) -> str | None:
    """The path of a hot record's file, or its inode if it is closed. None for other records."""
    key = bytes.fromhex(hot_record["key"])
    if hot_record["database"] not in ("locking.tdb", "brlock.tdb") or len(key) != 24:
        return None
    return hot_record.get("path") or f"inode {int.from_bytes(key[8:16], 'little')}"


def format_duration(seconds: float) -> str:
    """Format a duration in its two largest units."""
    whole = max(0, int(seconds))
    units = (("d", 86400), ("h", 3600), ("min", 60), ("s", 1))
    for number, (unit, size) in enumerate(units):
        if whole >= size:
            count, rest = divmod(whole, size)
            if unit == "s" or not rest // units[number + 1][1]:
                return f"{count} {unit}"
            smaller, size = units[number + 1]
            return f"{count} {unit} {rest // size} {smaller}"
    return f"{max(0.0, seconds):.1f} s"


def format_findings(findings: Sequence[Mapping[str, Any]]) -> str:
    """Each finding (a problem of the cluster) with its age, and its repair below it."""
    return "".join(map(_format_finding, findings))


def _format_finding(each: Mapping[str, Any]) -> str:
    if each.get("muted"):
        subject = f" {each['subject']}" if each["subject"] else ""
        return f"MUTED: {each['code']}{subject}: {each['muted']}\n"
    label = each["level"]
    if label == "OK":
        label = "RISK" if each.get("risk") else "NOTE"
    repair = f"    repair: {each['repair']}\n" if each["repair"] else ""
    return f"{label}: {each['text']}{_format_age(each.get('since_at'))}{_format_code(each)}\n{repair}"


def _format_code(finding: Mapping[str, Any]) -> str:
    """The code that `ctdbctl explain` says most about. The API of an older release gives none."""
    code = finding.get("repair_code") or finding.get("code")
    return f" [{code}]" if code else ""


def _format_age(since_at: str | None) -> str:
    if since_at is None or since_at.startswith("@"):
        return ""
    return f" (for {format_duration((datetime.now(UTC) - datetime.fromisoformat(since_at)).total_seconds())})"


def format_local_time(timestamp: str) -> str:
    """A time in this host's time zone."""
    if timestamp.startswith("@"):
        return timestamp
    return datetime.fromisoformat(timestamp).astimezone().strftime("%Y-%m-%d %H:%M:%S.%f")[:-3]


def _is_number(value: object) -> bool:
    return value is None or (isinstance(value, int | float) and not isinstance(value, bool))


def _is_rows(value: object) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(each, Mapping) for each in value)


def _shrink_to_fit(widths: list[int], width: int | None) -> None:
    """Make the widest columns narrower until a line fits, or all have the minimum width."""
    if width is None:
        return
    while sum(widths) + len(_GAP) * (len(widths) - 1) > width:
        widest = max(range(len(widths)), key=lambda number: widths[number])
        if widths[widest] <= _MIN_COLUMN_WIDTH:
            return
        widths[widest] -= 1


def format_size(size_bytes: int | None) -> str:
    """Bytes with a binary unit, from KiB up."""
    if size_bytes is None:
        return ""
    power = min(max((size_bytes.bit_length() - 1) // 10, 1), 6)
    return f"{size_bytes / 1024**power:.1f} {'KMGTPE'[power - 1]}iB"


def rate_columns(row: Mapping[str, Any]) -> dict[str, str]:
    """The cells for the traffic of a client or a node."""
    return {f"{each}/s": format_size(row.get(f"{each}_bytes_per_s")) for each in ("read", "write")}

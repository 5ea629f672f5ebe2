# SPDX-License-Identifier: GPL-3.0-or-later
"""Formats a mount's status for the commands and the log."""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Iterator
from typing import Final

from ctdbpy.cache.control import Message

_MB: Final = 1 << 20


def describe_freshness(status: Message) -> str:
    """A sentence on how stale the cached data may be now."""
    if status["is_cut"]:
        return f"The main site is silent for {status['cut_s']:.0f} s: what is read may be older than that."
    if status.get("is_told"):
        return "The main site reports its changes: what is read is current."
    stream_error = status.get("news_trouble")
    why = f" The main site does not report its changes: {stream_error}" if stream_error else ""
    return f"What is read is at most {status['max_age_s']:g} s old.{why}"


def status_lines(status: Message, mount_point: str) -> Iterator[str]:
    """The output of `status`. A mount of the last release has fewer fields."""
    yield f"{status['source']} at {mount_point}"
    yield describe_freshness(status)
    cached, limit, unsent, read, fetched = (
        status[f"{name}_bytes"] / _MB for name in ("cached", "limit", "unsent", "read", "fetched")
    )
    yield f"cached   {cached:,.0f} MB of {limit:,.0f} MB, in {status['cached_files']:,.0f} files"
    yield f"unsent   {unsent:,.1f} MB"
    yield f"read     {read:,.0f} MB, of them fetched from the main site {fetched:,.0f} MB"
    for path in status.get("pinned", ()):
        yield f"pinned   {os.path.join(mount_point, path)}"
    if status.get("journal_names"):
        yield (
            f"journal  {status['journal_names']:,.0f} to deliver, {status['journal_bytes'] / _MB:,.1f} MB, "
            f"the oldest from {status['journal_age_s']:,.0f} s ago"
        )
    elif status.get("writes_back"):
        yield "journal  empty"
    if status.get("disk_trouble"):
        yield f"warning  {status['disk_trouble']}"
    yield from (f"warning  {text}" for text in _warnings(status).values())


def top_lines(before: Message, now: Message, mount_point: str) -> Iterator[str]:
    """One screen of `top`."""
    seconds = now["at_s"] - before["at_s"]

    def row(counts: list[float], name: str) -> str:
        return "".join(f"{count / 1024 / seconds:13,.0f}" for count in counts) + f"  {name}"

    yield from status_lines(now, mount_point)
    yield f"calls    {(now['calls'] - before['calls']) / seconds:,.0f} a second"
    yield ""
    yield "".join(f"{name + ' KB/s':>13}" for name in ("read", "fetched", "written")) + "  file"
    for path, *counts in now["files"]:
        yield row(counts, path)


def progress_line(progress: Message) -> str:
    """The progress of `warm`, `pin` or `drop`."""
    return (
        f"{progress['files']:,} of {progress['found_files']:,} files, "
        f"{progress['bytes'] / _MB:,.1f} of {progress['found_bytes'] / _MB:,.1f} MB"
    )


def conflict_lines(conflict: Message) -> Iterator[str]:
    """One entry of `conflicts`."""
    yield f"{time.strftime('%Y-%m-%d %H:%M:%S', time.localtime(conflict['at_s']))}  {conflict['path']}"
    yield f"    {conflict['reason']}"
    if conflict["copy"]:
        yield f"    copy: {conflict['copy']}"


def log_lines(before: Message, now: Message) -> Iterator[tuple[int, str]]:
    """Level and text for what has changed between two polls of the status."""
    if any(before[name] != now[name] for name in ("is_cut", "is_told")):
        yield (
            logging.WARNING if now["is_cut"] or now["news_trouble"] else logging.INFO,
            describe_freshness(now),
        )
    for name, text in _warnings(now).items():
        if now[name] > before[name] and (name in ("conflicts", "lost_locks") or not before[name]):
            yield logging.WARNING, text


def _warnings(status: Message) -> dict[str, str]:
    reason = os.strerror(int(status.get("journal_errno", 0)))
    texts = {
        "journal_failing": f"deliveries that have failed and are tried again ({reason})",
        "conflicts": "conflicts (see `ctdbpy-cache conflicts`)",
        "refused_locks": "locks refused, because no lock manager (NLM) of the main site could give them",
        "lost_locks": "locks lost to another client while the main site could not be reached",
    }
    return {name: f"{text}: {status[name]:,.0f}" for name, text in texts.items() if status.get(name)}

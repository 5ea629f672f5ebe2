# SPDX-License-Identifier: GPL-3.0-or-later
"""Reading files: in chunks of one version, and ahead of the programs.

If another host changes a file, its readers keep a snapshot. Where that is not cached, they get ESTALE. A file
that has only grown is followed, so that logs can be read.
"""

from __future__ import annotations

import errno
from typing import Final

from ctdbpy.cache.core import rights
from ctdbpy.cache.core.model import CHUNK, Attr, User, failure, ignoring, stripes
from ctdbpy.cache.core.nodes import Node, OpenFile
from ctdbpy.cache.core.retries import retry
from ctdbpy.cache.core.state import State
from ctdbpy.core.procedures import Promise

#: An open fetches files of up to this size whole. It is also the kernel's longest read.
SMALL: Final = 1 << 20
_WINDOW_MAX: Final = 64
_SIBLINGS: Final = 16
_SAMPLE: Final = 4096
#: A snapshot grows only after such a pause at its end. Otherwise `cat` would never finish a busy log.
_PAUSE_S: Final = 0.05


async def prepare(state: State, node: Node, who: User, wanted: int) -> None:
    """Check a reader's rights, and fetch a small file or the start of a large one.

    An open can take a newer version; a read cannot. So the caller must not wait before it counts the reader.
    """
    epoch, fetches = node.epoch, fetch(state, node, who, 0, SMALL if node.attr.size <= SMALL else CHUNK)
    now_s = node.ahead_s = state.now_s()
    siblings = [each.current for each in node.siblings(_SIBLINGS)]
    if any(now_s - each.read_s < 2 for each in siblings if each is not node):
        for each in siblings:
            if each.is_file and each.attr.size <= CHUNK and not state.trusts(each, each.ahead_s):
                each.ahead_s = now_s
                rights.prefetch(state, each, who)
                fetch(state, each, who, 0, CHUNK)
    failures = [await each for each in fetches]
    await rights.check(state, node, who, wanted)
    if (any(failures) or node.epoch != epoch) and not node.successor and not node.draft:
        if node.attr.size <= SMALL:
            await _fetch_spare(state, node, who, 0)
        else:
            start, attr = await _ask(state, node, who, 0, _SAMPLE)
            if attr.version == node.attr.version and not node.samples:
                node.samples = [(0, start)]


async def read(state: State, node: Node, file: OpenFile, offset: int, size: int) -> bytes:
    """Read from a file that has no unsent writes."""
    # The kernel's requests may arrive out of order.
    is_in_order = -2 * CHUNK <= offset - file.next_read <= CHUNK
    file.window = min(max(2 * file.window, 4), _WINDOW_MAX) if is_in_order else 0
    file.next_read = end = offset + size
    data = cached(state, node, offset, end)
    fetches = fetch(state, node, file.who, offset, end) if data is None else []
    if not node.spare[1] and not state.source.outage_s():
        fetch(state, node, file.who, end, end + file.window * CHUNK)
    for each in fetches:
        await each
    if data is None and (data := cached(state, node, offset, end)) is None:
        data = (await _fetch_spare(state, node, file.who, offset))[:size]
    if data:
        last = max(0, len(data) - _SAMPLE)
        samples = [*node.samples, (offset, data[:_SAMPLE]), (offset + last, data[last:])]
        node.samples, node.read_s = (min(samples), max(samples)), state.now_s()
    return data


def cached(state: State, node: Node, offset: int, end: int) -> bytes | None:
    """These bytes, or None if some are not cached."""
    (start, spare), end = node.spare, min(end, node.attr.size)
    if offset >= end:
        return b""
    if start <= offset and end <= start + len(spare):
        return spare[offset - start : end - start]
    if node.is_dirty:
        return None
    content, starts = state.content(node), range(offset - offset % CHUNK, end, CHUNK)
    data = b"".join((content.get(at // CHUNK) or b"")[max(0, offset - at) : end - at] for at in starts)
    return data if len(data) == end - offset else None


def fetch(state: State, node: Node, who: User, offset: int, end: int) -> list[Promise[int]]:
    """Start to fetch the chunks that are missing. Each gives 0, EAGAIN if the file has changed, or ENOSPC."""
    if node.is_dirty or node.draft or node.successor or offset >= node.attr.size:
        return []
    content, epoch, size = state.content(node), node.epoch, node.attr.size

    async def fetch_chunk(start: int) -> int:
        count, version = min(CHUNK, size - start), node.attr.version
        if not state.store.has_room(count):
            return errno.ENOSPC
        parts = stripes(start, count, is_alone=size <= CHUNK or not start)
        replies = await state.runner.gather("read", (_ask(state, node, who, *each) for each in parts))
        data = b"".join(part for part, _attr in replies)
        if node.epoch != epoch or len(data) != count or any(attr.version != version for _, attr in replies):
            return errno.EAGAIN
        return 0 if content.put(start // CHUNK, data) else errno.ENOSPC

    starts = [i * CHUNK for i in range(offset // CHUNK, -(-min(end, size) // CHUNK)) if not content.has(i)]
    return [state.spawn(fetch_chunk(at), ("read", node, epoch, at, who)) for at in starts]


async def follow(state: State, snapshot: Node, who: User) -> None:
    """Let a program that has paused at the end of a snapshot see what was appended."""
    attr, (offset, last) = snapshot.current.attr, max(snapshot.samples, default=(0, b""))
    if offset + len(last) >= snapshot.attr.size and state.now_s() - snapshot.read_s >= _PAUSE_S:
        with ignoring(errno.ESTALE, errno.EHOSTDOWN):
            await _check_prefix(state, snapshot, who.no_wait, attr)
            snapshot.attr = attr if attr.size >= snapshot.attr.size else snapshot.attr


async def _fetch_spare(state: State, node: Node, who: User, offset: int) -> bytes:
    """Read into memory with one call: for a snapshot, a full disk, or a file that changes all the time."""
    changed_s = node.changed_here_s
    data, attr = await _ask(state, node, who, offset, SMALL)
    if node.successor and not node.is_live:
        await _check_prefix(state, node, who, attr)
        data = data[: max(0, node.attr.size - offset)]
    if node.successor or (attr.version == node.attr.version and changed_s == node.changed_here_s):
        node.spare = (0, b"") if node.is_dirty else (offset, data)
    return data


async def _check_prefix(state: State, snapshot: Node, who: User, attr: Attr) -> None:
    """Raise ESTALE unless the file is the snapshot, or is longer and still has the snapshot's samples."""
    if attr.has_content_of(snapshot.attr):
        return
    if attr.size <= snapshot.attr.size:
        raise failure(errno.ESTALE)
    for offset, sample in snapshot.samples or [(0, cached(state, snapshot, 0, _SAMPLE) or b"")]:
        if not sample and snapshot.attr.size:
            raise failure(errno.ESTALE)
        if sample and (await _ask(state, snapshot, who, offset, len(sample)))[0] != sample:
            raise failure(errno.ESTALE)


async def _ask(state: State, node: Node, who: User, offset: int, count: int) -> tuple[bytes, Attr]:
    state.mark_recent(node)
    with state.asking(node) as asked_s:
        data, attr = await retry(state.source.read, who, node.handle, offset, count)
    state.count(node, "fetched_bytes", len(data))
    state.update(node, attr, asked_s)
    state.mark_recent(node)
    return data, attr

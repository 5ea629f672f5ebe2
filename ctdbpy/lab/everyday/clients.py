# SPDX-License-Identifier: GPL-3.0-or-later
"""Clients that work through one event. None reconnects to SMB or retries after an error, so each loss shows.

Each is a generator that yields after every round of requests. It raises `LabError` or `OSError` for a loss.
Once `is_over` is set, it verifies that its acknowledged writes are stored, and releases its locks.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import closing
from threading import Event
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import NfsMount

Connect = Callable[[], smb.SmbConnection]

_RECORD_BYTES: Final = 64
#: STATUS_DISK_FULL and STATUS_QUOTA_EXCEEDED. Such a write is not acknowledged, and the session goes on.
_FULL: Final = (0xC000007F, 0xC0000044)


class BrokenPromise(LabError):
    """A lock has had two holders, or data has changed. No event may cause that."""


def hold_by_smb(connect: Connect, connect_rival: Connect, is_over: Event) -> Iterator[None]:
    """Copy to an exclusive open without write-through, and write through a lock. A rival wants both."""
    copy_name, locked_name = _new_name(), _new_name()
    open_copy = smb.create(copy_name, smb.READ_AND_WRITE, smb.OPEN_IF, sharing=0)
    # For access to the data, smbd would open the file before it refuses. On ceph-fuse, that can hang the
    # holder's next write without any event (docs/troubleshooting/known-issues.md).
    contest_copy = smb.create(copy_name, smb.DELETE, smb.OPEN_IF, sharing=0)
    open_locked = smb.create(locked_name, smb.READ_AND_WRITE, smb.OPEN_IF)
    with closing(connect()) as holder, closing(connect_rival()) as rival:
        copy = holder.call(open_copy).handle
        locked = holder.call(open_locked).handle
        holder.call(smb.lock(locked, 0, 1, smb.LOCK_NOW))
        take_lock = smb.lock(rival.call(open_locked).handle, 0, 1, smb.LOCK_NOW)
        copied = b""
        while not is_over.is_set():
            has_open = _succeeds(rival, contest_copy, (smb.SHARING_VIOLATION,))
            has_lock = _succeeds(rival, take_lock, (smb.LOCK_NOT_GRANTED, smb.LOCK_CONFLICT))
            record = os.urandom(_RECORD_BYTES)
            if _succeeds(holder, smb.write(copy, len(copied), record), _FULL):
                copied += record
            if has_open or has_lock:
                raise BrokenPromise("a rival got its file or its lock, although its session went on")
            _succeeds(holder, smb.write(locked, 0, b"x", through=True), _FULL)
            yield
        holder.call(smb.lock(locked, 0, 1, smb.UNLOCK))
        holder.call(smb.close(copy))
        rival.call(take_lock)
        _read_back(rival, rival.call(open_copy).handle, copied)


def write_by_smb(connect: Connect, is_over: Event) -> Iterator[None]:
    """Append to an exclusive open, with write-through."""
    with closing(connect()) as writer:
        file = writer.call(smb.create(_new_name(), smb.READ_AND_WRITE, smb.OPEN_IF, sharing=0)).handle
        written = b""
        while not is_over.is_set():
            record = os.urandom(_RECORD_BYTES)
            if _succeeds(writer, smb.write(file, len(written), record, through=True), _FULL):
                written += record
            yield
        _read_back(writer, file, written)


def take_turns_by_nfs(first: NfsMount, second: NfsMount, is_over: Event) -> Iterator[None]:
    """Pass a lock between two clients, which append under it. Only new locks show a wrong lock manager."""
    name = _new_name()
    holder, held = first, first.open(name)
    rival, wanted = second, second.open(name)
    written = b""
    while not is_over.is_set():
        if not holder.lock(held, 0, 1):
            raise LabError("a lock stays taken after its release")
        record = os.urandom(_RECORD_BYTES)
        holder.write(held, len(written), record)
        written += record
        yield
        if rival.lock(wanted, 0, 1):
            raise LabError("a rival got a lock that was held")
        holder.unlock(held, 0, 1)
        holder, held, rival, wanted = rival, wanted, holder, held
    _compare(lambda offset: holder.read(held, offset), written)
    holder.close(held)
    rival.close(wanted)


def _succeeds(client: smb.SmbConnection, request: smb.Request, refusals: tuple[int, ...]) -> bool:
    try:
        client.call(request)
    except smb.SmbError as error:
        if error.status not in refusals:
            raise
        return False
    return True


def _read_back(client: smb.SmbConnection, file: bytes, written: bytes) -> None:
    _compare(lambda offset: client.read(file, offset), written)


def _compare(read: Callable[[int], bytes], written: bytes) -> None:
    stored = b""
    while len(stored) < len(written) and (part := read(len(stored))):
        stored += part
    if stored != written:
        raise BrokenPromise(f"{len(written)} bytes were acknowledged, but {len(stored)} others are stored")


def _new_name() -> str:
    return f"client-{os.urandom(6).hex()}"

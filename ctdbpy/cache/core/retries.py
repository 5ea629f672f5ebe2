# SPDX-License-Identifier: GPL-3.0-or-later
"""What to do when the reply to a call is lost.

The server may have carried the call out, and other clients may have gone on since. Its cache of replies does
not help after a failover. So a call that is not idempotent is retried only if a check shows no effect of it.
"""

from __future__ import annotations

import errno
import stat
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import ParamSpec, TypeVar

from ctdbpy.cache.core.model import Attr, Change, File, Name, NewAttr, NewFile, Source, User, failure

P = ParamSpec("P")
T = TypeVar("T")


async def retry(call: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs) -> T:
    """Make an idempotent call."""
    while True:
        with suppress(ConnectionResetError):
            return await call(*args, **kwargs)


async def _checked(call: Callable[[], Awaitable[T]], is_done: Callable[[], Awaitable[bool]]) -> T | None:
    """Make a call that is not idempotent. Returns None if its reply was lost, and `is_done` says so."""
    with suppress(ConnectionResetError):
        return await call()
    while not await is_done():
        try:
            with suppress(ConnectionResetError):
                return await call()
        except (FileExistsError, FileNotFoundError):
            if await is_done():  # the node that had the address has carried out the first call late
                break
            raise
    return None


async def create(source: Source, who: User, name: Name, new: NewFile) -> tuple[File, Attr | None]:
    found = File()

    async def is_done() -> bool:
        """NFS cannot tell who made it. The server may squash root, and add the set-group-ID bit."""
        nonlocal found
        handle, attr = found = await retry(source.lookup, who, name)
        if not handle or who.uid not in (0, attr.uid) or (attr.mode ^ new.mode) & ~0o7000 or attr.nlink > 2:
            return False
        return not new.target or await retry(source.readlink, who, handle) == new.target

    if stat.S_ISREG(new.mode):  # a retry has the verifier, or gets EEXIST and opens the file
        return await retry(source.create, who, name, new)
    return await _checked(lambda: source.create(who, name, new), is_done) or (found, None)


async def link(source: Source, who: User, name: Name, handle: bytes) -> Attr | None:
    return await _checked(lambda: source.link(who, name, handle), lambda: _has(source, who, name, handle))


async def remove(source: Source, who: User, name: Name, file: File) -> Attr | None:
    async def is_done() -> bool:
        return not await _has(source, who, name, file.handle)

    return await _checked(lambda: source.remove(who, name, stat.S_ISDIR(file.attr.mode)), is_done)


async def rename(source: Source, who: User, old: Name, new: Name, handle: bytes) -> tuple[Attr | None, ...]:
    async def is_done() -> bool:
        if await _has(source, who, old, handle):
            return False
        if await _has(source, who, new, handle):
            return True
        raise failure(errno.EIO)

    return await _checked(lambda: source.rename(who, old, new), is_done) or (None, None)


async def setattr(source: Source, who: User, file: File, new: NewAttr) -> Change:
    while new.size is not None:
        with suppress(ConnectionResetError):
            return await source.setattr(who, file.handle, new)
        now = await retry(source.getattr, who, file.handle)
        if now.size == new.size:
            new = new._replace(size=None)
        elif not now.has_content_of(file.attr):
            raise failure(errno.EIO)
    return await retry(source.setattr, who, file.handle, new)


async def _has(source: Source, who: User, name: Name, handle: bytes) -> bool:
    return (await retry(source.lookup, who, name)).handle == handle

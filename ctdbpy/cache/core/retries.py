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


async def create(source: Source, who: User, name: Name, new: NewFile) -> tuple[File, Attr | None]:
    if stat.S_ISREG(new.mode):  # a retry has the verifier, or gets EEXIST and opens the file
        return await retry(source.create, who, name, new)
    found = File()
    while not found.handle:
        with suppress(ConnectionResetError):
            return await source.create(who, name, new)
        found = await retry(source.lookup, who, name)
    # NFS cannot tell who made it. The server may map root to another user, and add the set-group-ID bit.
    attr = found.attr
    is_ours = who.uid in (0, attr.uid) and not (attr.mode ^ new.mode) & ~0o7000 and attr.nlink <= 2
    if not is_ours or (new.target and await retry(source.readlink, who, found.handle) != new.target):
        raise failure(errno.EEXIST)
    return found, None


async def link(source: Source, who: User, name: Name, handle: bytes) -> Attr | None:
    while True:
        with suppress(ConnectionResetError):
            return await source.link(who, name, handle)
        if (await retry(source.lookup, who, name)).handle == handle:
            return None


async def remove(source: Source, who: User, name: Name, file: File) -> Attr | None:
    while True:
        with suppress(ConnectionResetError):
            return await source.remove(who, name, stat.S_ISDIR(file.attr.mode))
        if (await retry(source.lookup, who, name)).handle != file.handle:
            return None


async def rename(source: Source, who: User, old: Name, new: Name, handle: bytes) -> tuple[Attr | None, ...]:
    while True:
        with suppress(ConnectionResetError):
            return await source.rename(who, old, new)
        if (await retry(source.lookup, who, old)).handle != handle:
            if (await retry(source.lookup, who, new)).handle == handle:
                return None, None
            raise failure(errno.EIO)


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

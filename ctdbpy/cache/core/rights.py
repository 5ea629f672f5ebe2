# SPDX-License-Identifier: GPL-3.0-or-later
"""The server's decision on what each user may do. The kernel has checked mode and ACL before."""

from __future__ import annotations

import errno
from typing import Final

from ctdbpy.cache.core.model import User, failure, ignoring
from ctdbpy.cache.core.nodes import Node
from ctdbpy.cache.core.retries import retry
from ctdbpy.cache.core.state import AGE_S_MAX, State
from ctdbpy.core.procedures import Promise

_SIBLINGS: Final = 64


async def check(state: State, node: Node, who: User, wanted: int) -> None:
    """Raise EACCES unless the user has these rights. During an outage the last answer holds, if any."""
    who = who.no_wait
    for _ in range(2):  # the first answer may belong to a call from before a change
        if node.draft or (_is_known(state, node, who) and not wanted & ~node.rights[who][0]):
            break
        with ignoring(errno.EHOSTDOWN):
            await ask(state, node, who)
    if who in node.rights and wanted & ~node.rights[who][0]:
        raise failure(errno.EACCES)


async def acl(state: State, node: Node, who: User) -> bytes:
    """The POSIX ACL as Linux encodes it. Empty if the mode says it all."""
    if not _is_known(state, node, who.no_wait):
        for each in node.siblings(_SIBLINGS):  # `ls -l` asks for each file
            prefetch(state, each, who)
    await check(state, node, who, 0)
    return state.store.fact(b"acl " + node.handle)


def prefetch(state: State, node: Node, who: User) -> None:
    if not node.draft and not _is_known(state, node, who.no_wait):
        ask(state, node, who.no_wait)


def ask(state: State, node: Node, who: User) -> Promise[None]:
    async def call() -> None:
        with state.asking(node) as asked_s:
            bits, ctime_ns, acl = await retry(state.source.access, who, node.handle)
        node.rights[who] = bits, ctime_ns, asked_s
        state.store.set_fact(b"acl " + node.handle, acl)

    return state.spawn(call(), ("access", node, who))


def _is_known(state: State, node: Node, who: User) -> bool:
    """Rights change with the ctime. A directory's also changes with each name that this host creates."""
    if who not in node.rights:
        return False
    _bits, ctime_ns, asked_s = node.rights[who]
    now_s = state.now_s()
    if ctime_ns >= node.attr.ctime_ns:
        return now_s - asked_s < AGE_S_MAX
    return node.is_directory and now_s - node.changed_here_s < 1 and now_s - asked_s < state.max_age_s

# SPDX-License-Identifier: GPL-3.0-or-later
"""The server's decision on what each user may do. The kernel has checked mode and ACL before."""

from __future__ import annotations

import errno
from typing import Final

from ctdbpy.cache.core.model import SEARCH, User, failure, ignoring
from ctdbpy.cache.core.nodes import Node
from ctdbpy.cache.core.retries import retry
from ctdbpy.cache.core.state import AGE_S_MAX, State
from ctdbpy.core.procedures import Promise

_SIBLINGS: Final = 64
#: For so many users, a file's answers are asked ahead, and kept on the disk.
_USERS: Final = 32
#: Stored in place of the answers if the server has shown the file's ACL, or that it has none.
_ACL_IS_KNOWN: Final = b"acl"


async def check(state: State, node: Node, who: User, wanted: int) -> None:
    """Raise EACCES unless the user has these rights. During an outage the last answer holds.

    Without one, the call needs the server, unless the kernel's check was complete.
    """
    caller, who = who, who.no_wait
    for _ in range(2):  # the first answer may belong to a call from before a change
        if node.draft or (_is_known(state, node, who) and not wanted & ~node.rights[who][0]):
            break
        with ignoring(errno.EHOSTDOWN):
            await ask(state, node, who)
    while (bits := _last_answer(state, node, who, wanted)) is None:
        await ask(state, node, caller)
    if wanted & ~bits:
        raise failure(errno.EACCES)


async def prepare_for_outage(state: State, parent: Node, node: Node) -> None:
    """If the server hides the ACL, ask it for the users who have entered the parent."""
    users = [who for who, (bits, *_) in parent.rights.items() if bits & SEARCH and _needs_acl(node, who)]
    if users and _ACL_IS_KNOWN not in _stored(state, node):
        await state.runner.gather("rights", (check(state, node, who, 0) for who in users[-_USERS:]))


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
        node.rights[who.no_wait] = bits, ctime_ns, asked_s
        state.store.set_fact(b"acl " + node.handle, acl or b"")
        answers = [_ACL_IS_KNOWN]
        if acl is None:
            key = _key(who)
            answers = [each for each in _stored(state, node) if not each.startswith((key, _ACL_IS_KNOWN))]
            if _needs_acl(node, who):
                answers.append(b"%s%d" % (key, bits))
        state.store.set_fact(b"rights " + node.handle, b" ".join(answers[-_USERS:]))

    return state.spawn(call(), ("access", node, who))


def _last_answer(state: State, node: Node, who: User, wanted: int) -> int | None:
    """The user's rights. None if an ACL that the kernel has not seen may exclude the user."""
    if who in node.rights:
        return node.rights[who][0]
    if not wanted or not node.handle or not _needs_acl(node, who):
        return wanted
    answers, key = _stored(state, node), _key(who)
    if state.source.has_acls and (_ACL_IS_KNOWN in answers or state.store.fact(b"acl " + node.handle)):
        return wanted
    return next((int(each.removeprefix(key)) for each in answers if each.startswith(key)), None)


def _needs_acl(node: Node, who: User) -> bool:
    """The mode shows the owner's rights, and root can become the owner."""
    return who.uid not in (0, node.attr.uid)


def _stored(state: State, node: Node) -> list[bytes]:
    return state.store.fact(b"rights " + node.handle).split()


def _key(who: User) -> bytes:
    return b",".join(b"%d" % each for each in (who.uid, *sorted({who.gid, *who.groups}))) + b"="


def _is_known(state: State, node: Node, who: User) -> bool:
    """Rights change with the ctime. A directory's also changes with each name that this host creates."""
    if who not in node.rights:
        return False
    _bits, ctime_ns, asked_s = node.rights[who]
    now_s = state.now_s()
    if ctime_ns >= node.attr.ctime_ns:
        return now_s - asked_s < AGE_S_MAX
    return node.is_directory and now_s - node.changed_here_s < 1 and now_s - asked_s < state.max_age_s

# SPDX-License-Identifier: GPL-3.0-or-later
"""Adds one user or @group to the lists of a share, or takes one out. This module does no I/O.

The access of all others stays as it is. In particular, an empty `valid users` admits everybody, so it neither
gets its first name here, nor loses its last. A share that was adopted has some of its lists as options.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from ctdbpy.errors import InvalidArgument
from ctdbpy.services.nas.entries import DEFAULT, Share
from ctdbpy.services.smb.smb_conf import join_list, split_list

_READERS, _WRITERS = "read list", "write list"
_GRANTING: Final = (_WRITERS, "admin users")


def names(share: Share, name: str) -> bool:
    """Whether one of its lists gives this name a right."""
    return _strip(share, name, _GRANTING) != share


def without(share: Share, name: str) -> Share:
    """An option `read list` keeps the name, which could otherwise write. Raises InvalidArgument."""
    new = _strip(share, name, _GRANTING)
    if share.valid_users and not new.valid_users:
        raise InvalidArgument(
            f"cannot take {name!r} out of {share}: without a name it would admit all users; "
            "first grant it to another one, or remove it"
        )
    return new


def with_grant(share: Share, name: str, *, may_write: bool) -> Share:
    """Raises InvalidArgument."""
    new = _strip(share, name, (_READERS, _WRITERS) if may_write else (_READERS, *_GRANTING))
    options = dict(new.options or {})
    if may_write and share.read_only and _WRITERS not in options:
        raise InvalidArgument(f"cannot let {name!r} write: {share} is read-only; see 'ctdbctl share set'")
    # The first reader or writer would also admit Domain Admins.
    if share.grantees and not options.keys() & {_READERS, _WRITERS}:
        return replace(new, write=[*new.write, name]) if may_write else replace(new, read=[*new.read, name])
    option, implied = (_WRITERS, new.write) if may_write else (_READERS, new.read)
    if not may_write or options.keys() & {_READERS, _WRITERS}:
        listed = split_list(options[option].removeprefix(DEFAULT)) if option in options else implied
        options[option] = join_list([*listed, name])
    return replace(new, allow=[*new.allow, name] if share.valid_users else [], options=options)


def may_take_access(old: Share, new: Share) -> bool:
    """Whether a client that is connected may lose a right by this change of the lists."""

    def lists(share: Share) -> tuple[object, ...]:
        options = map((share.options or {}).get, (_READERS, _WRITERS, "invalid users"))
        return share.valid_users, share.read, share.write, *options

    return lists(old) != lists(new)


def _strip(share: Share, name: str, options: Iterable[str]) -> Share:
    def others(listed: list[str]) -> list[str]:
        return [each for each in listed if _folded(each) != _folded(name)]

    lists = {each: split_list((share.options or {}).get(each, "")) for each in options}
    changed = {each: join_list(others(listed)) for each, listed in lists.items() if others(listed) != listed}
    return replace(
        share,
        allow=others(share.allow),
        read=others(share.read),
        write=others(share.write),
        options=share.options and share.options | changed,
    )


def _folded(name: str) -> tuple[bool, str]:
    return name[:1] in "@+&", name.lstrip("@+&").casefold()

# SPDX-License-Identifier: GPL-3.0-or-later
"""A share's lists of users and @groups: how one name enters or leaves them, and what a change takes away.

The access of all others stays as it is. In particular, an empty `valid users` admits everybody, so it neither
gets its first name here, nor loses its last. A share that was adopted has some of its lists as options.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from ctdbpy.errors import InvalidArgument
from ctdbpy.services.nas.kinds.share.model import DEFAULT, Share
from ctdbpy.services.smb.smb_conf import join_list, split_list

_READERS: Final = "read list"
_WRITERS: Final = "write list"
_ADMINS: Final = "admin users"
_GRANTING: Final = (_WRITERS, _ADMINS)


def names(share: Share, name: str) -> bool:
    """Whether one of its lists gives this name a right."""
    return _strip(share, name, _GRANTING) != share


def without(share: Share, name: str) -> Share:
    """The share without the rights of a name. Raises InvalidArgument.

    An option `read list` keeps the name, which could otherwise write.
    """
    new = _strip(share, name, _GRANTING)
    if share.valid_users and not new.valid_users:
        raise InvalidArgument(
            f"cannot take {name!r} out of {share}: without a name it would admit all users; "
            "first grant it to another one, or remove it"
        )
    return new


def with_grant(share: Share, name: str, *, may_write: bool) -> Share:
    """The share with a name as a reader or a writer. Raises InvalidArgument."""
    new = _strip(share, name, (_READERS, _WRITERS))
    if not may_write:
        new = _strip(new, name, [_ADMINS])
    options = dict(new.options or {})
    if may_write and share.read_only and _WRITERS not in options:
        raise InvalidArgument(f"cannot let {name!r} write: {share} is read-only; see 'ctdbctl share set'")

    # The fields get no first reader or writer, because that would also admit Domain Admins.
    has_lists_as_options = _READERS in options or _WRITERS in options
    if share.grantees and not has_lists_as_options:
        if may_write:
            return replace(new, write=[*new.write, name])
        return replace(new, read=[*new.read, name])

    if not may_write:
        _append(options, _READERS, name, implied=new.read)
    elif has_lists_as_options:
        _append(options, _WRITERS, name, implied=new.write)
    if share.valid_users:
        new = replace(new, allow=[*new.allow, name])
    return replace(new, options=options)


def overriding_option(new: Share, old: Share) -> str:
    """An option that would let users write whom this change makes readers, or ""."""
    readers = new.added("read", old)
    if _READERS in (new.options or {}) and not readers <= set(split_list(_option(new, _READERS))):
        return _READERS
    writers = set(split_list(_option(new, _WRITERS))).difference(new.write)
    if readers & writers:
        return _WRITERS
    return ""


def may_take_access(old: Share, new: Share) -> bool:
    """Whether a client that is connected may lose a right by this change of the lists."""
    return _all_lists(old) != _all_lists(new)


def needs_new_connections(old: Share, new: Share) -> bool:
    """Whether all clients have to be disconnected.

    A connection keeps its directory and its root rights, and stays if the share is closed to it.
    """
    ends_guests = _option(old, "guest ok").lower() == "yes" and _option(new, "guest ok").lower() != "yes"
    is_closed = _option(new, "available").lower() == "no" and _option(old, "available").lower() != "no"
    lost_admins = _admins(old) - _admins(new)
    return old.path != new.path or ends_guests or is_closed or bool(lost_admins)


def _all_lists(share: Share) -> tuple[object, ...]:
    """All fields and options that decide whether a user may connect or write."""
    options = map((share.options or {}).get, (_READERS, _WRITERS, "invalid users"))
    return share.valid_users, share.read, share.write, *options


def _admins(share: Share) -> set[str]:
    """The names that work as root in a share."""
    return set(split_list(_option(share, _ADMINS).lower()))


def _option(share: Share, name: str) -> str:
    return (share.options or {}).get(name, "")


def _append(options: dict[str, str], option: str, name: str, *, implied: list[str]) -> None:
    """Add a name to an option. A new option overrides the implied list, so it begins with that."""
    listed = implied
    if option in options:
        listed = split_list(options[option].removeprefix(DEFAULT))
    options[option] = join_list([*listed, name])


def _strip(share: Share, name: str, options: Iterable[str]) -> Share:
    """The share without a name in its fields, and in these options."""
    changed = {}
    for option in options:
        listed = split_list(_option(share, option))
        if _others(listed, name) != listed:
            changed[option] = join_list(_others(listed, name))
    return replace(
        share,
        allow=_others(share.allow, name),
        read=_others(share.read, name),
        write=_others(share.write, name),
        options=share.options and share.options | changed,
    )


def _others(listed: list[str], name: str) -> list[str]:
    return [each for each in listed if _folded(each) != _folded(name)]


def _folded(name: str) -> tuple[bool, str]:
    """Whether a name is a group's, and the name as Samba compares it."""
    return name[:1] in "@+&", name.lstrip("@+&").casefold()

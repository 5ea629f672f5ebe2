# SPDX-License-Identifier: GPL-3.0-or-later
"""Stores the model's lists of users in a share: in its fields where these can say it, else in its options.

The lists that count come from the fields, from options that override them, and from [global], whose
parameters these functions get as `defaults`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.access.model.user_lists import (
    PARAMETERS,
    Names,
    UserLists,
    has_name,
    is_group,
    without_name,
)
from ctdbpy.nas.kinds.share.model import DEFAULT, Share
from ctdbpy.servers.smb.smb_conf import join_list, split_list

Defaults = Mapping[str, str]
#: The option with the users whom a grant has made readers, if the share's field `read` cannot have them.
#: Samba ignores it.
GRANTED_READERS: Final = "ctdbctl:readers"


def of(share: Share, defaults: Defaults) -> UserLists:
    """The lists that smbd uses for a share."""
    own = share.purpose_parameters | (share.options or {})
    own["read only"] = "yes" if share.read_only else "no"
    if share.valid_users:
        own["valid users"] = join_list(share.valid_users)
    return UserLists.from_parameters(
        {**defaults, **{name: text for name, text in own.items() if text != DEFAULT}}
    )


def strict_readers(share: Share, defaults: Defaults) -> Names:
    """The users who are readers by name, but whom a group in `write list` would let write.

    A `read list` that was written by hand keeps the meaning that it has for Samba.
    """
    users = [name for name in (*share.read, *_granted_readers(share)) if not is_group(name)]
    if not users:
        return ()
    listed = of(share, defaults)
    readers = [
        name for name in users if has_name(listed.readers, name) and not has_name(listed.writers, name)
    ]
    return tuple(readers) if listed.writers else ()


def with_grant(share: Share, name: str, defaults: Defaults, *, may_write: bool) -> Share:
    """The share with a name as a reader or a writer. Raises InvalidArgument."""
    old = of(share, defaults)
    if has_name(old.invalid, name) and has_name(split_list(defaults.get("invalid users", "")), name):
        raise InvalidArgument(f"cannot admit '{name}' to {share}: 'invalid users' of [global] has that name")
    if may_write and old.is_read_only and not (old.writers or "write list" in (share.options or {})):
        raise InvalidArgument(f"cannot let '{name}' write: {share} is read-only; see 'ctdbctl share set'")

    new = _without_in_fields(share, name)
    wanted = old.with_writer(name) if may_write else old.with_reader(name)
    # The fields get no first reader or writer, because that would also admit Domain Admins.
    if share.grantees and may_write:
        new = replace(new, write=[*new.write, name])
    elif share.grantees:
        new = replace(new, read=[*new.read, name])
        if not old.readers:
            # The writers of the fields stay writers, even if they are in a group of readers, too.
            wanted = replace(wanted, writers=wanted.writers or without_name(of(new, defaults).writers, name))
    new = _storing(new, wanted, defaults)
    is_granted_reader = not (may_write or share.grantees or is_group(name))
    return _with_granted_reader(new, name, is_reader=is_granted_reader)


def without(share: Share, name: str, defaults: Defaults, *, is_shut_out: bool = False) -> Share:
    """The share without the rights of a name. is_shut_out: no group admits it. Raises InvalidArgument."""
    old = of(share, defaults)
    wanted = old.without(name)
    if is_shut_out:
        wanted = replace(wanted, readers=without_name(wanted.readers, name))
    if old.valid and not without_name(wanted.valid, share.admins):
        raise InvalidArgument(
            f"cannot take '{name}' out of {share}: without a name it would admit all users; "
            "first grant it to another one, or remove it"
        )
    new = _storing(_without_in_fields(share, name), wanted, defaults)
    return _with_granted_reader(new, name, is_reader=False)


def with_new_writers(share: Share, old: Share, defaults: Defaults) -> Share:
    """The share without a `read list` that would keep the new names of its field `write` from writing."""
    wanted = of(share, defaults)
    for name in share.added("write", old).difference(share.read):
        if not share.read_only and has_name(wanted.readers, name):
            wanted = wanted.with_writer(name)
    return _storing(share, wanted, defaults)


def without_writers(share: Share, defaults: Defaults) -> Share:
    """A read-only share without a `write list`, which would override that."""
    if share.options:
        share = replace(share, options={n: text for n, text in share.options.items() if n != "write list"})
    return _storing(share, replace(of(share, defaults), writers=()), defaults)


def _granted_readers(share: Share) -> list[str]:
    return split_list((share.options or {}).get(GRANTED_READERS, ""))


def _with_granted_reader(share: Share, name: str, *, is_reader: bool) -> Share:
    old = _granted_readers(share)
    if has_name(old, name) == is_reader:
        return share
    names = [*old, name] if is_reader else without_name(old, name)
    options = {each: text for each, text in (share.options or {}).items() if each != GRANTED_READERS}
    if names:
        options[GRANTED_READERS] = join_list(names)
    return replace(share, options=options)


def _without_in_fields(share: Share, name: str) -> Share:
    allow, read, write = (list(without_name(each, name)) for each in (share.allow, share.read, share.write))
    return replace(share, allow=allow, read=read, write=write)


def _storing(share: Share, wanted: UserLists, defaults: Defaults) -> Share:
    """Complete a share so that its lists are the wanted ones."""
    if set(of(share, defaults).valid) != set(wanted.valid):
        missing = [each for each in wanted.valid if not has_name(share.valid_users, each)]
        share = replace(share, allow=[*share.allow, *missing])

    present = of(share, defaults)
    if not (wanted.is_read_only or wanted.readers or present.writers):
        wanted = replace(wanted, writers=())  # They have nothing to override.
    options = {}
    for parameter, field in PARAMETERS.items():
        if field != "valid" and set(getattr(present, field)) != set(getattr(wanted, field)):
            options[parameter] = join_list(getattr(wanted, field))
    return replace(share, options=(share.options or {}) | options) if options else share

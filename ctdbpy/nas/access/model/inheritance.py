# SPDX-License-Identifier: GPL-3.0-or-later
"""What `inherit acls` does to a new file: smbd passes the folder's Windows ACL on, and maps that to POSIX.

Source: [MS-DTYP] 2.5.3.4, and Samba's libcli/security/secdesc.c and source3/smbd/posix_acls.c.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache

from ctdbpy.nas.access.model.file_settings import FileSettings
from ctdbpy.nas.access.model.permissions import Credentials, Permissions
from ctdbpy.nas.access.model.posix_acl import ALL, PosixAcl
from ctdbpy.nas.access.model.windows_acl import (
    ALLOW,
    CONTAINER_INHERIT,
    CREATOR_GROUP,
    CREATOR_OWNER,
    DENY,
    EVERYONE,
    INHERIT_ONLY,
    NO_PROPAGATE,
    OBJECT_INHERIT,
    PASSED_ON,
    Ace,
    WindowsAcl,
    unix_sid,
    unix_trustee,
)
from ctdbpy.servers.storage.acls import READ, WRITE, Account, Trustee

#: Whom a POSIX entry is for: an account, or one of EVERYONE, CREATOR_OWNER and CREATOR_GROUP.
_Holder = Trustee | str


def inherit(
    file: Permissions, parent_acl: WindowsAcl, who: Credentials, settings: FileSettings
) -> Permissions:
    """A file that smbd has just created, after it has inherited. Raises ValueError if that is unknown."""
    if settings.inherits_windows_owner:
        owner_sid, group_sid = parent_acl.owner, parent_acl.group
        actor = replace(who, uid=0, gid=0)
    elif who.is_anonymous:
        if settings.skips_unknown_sids:
            raise ValueError("Samba 4.17 takes Everyone for the group of an anonymous creator")
        return file
    else:
        owner_sid = unix_sid(_session_user(who))
        group_sid = who.group_sid or unix_sid(Trustee(is_group=True, id=who.gid))
        actor = who
    creators = {CREATOR_OWNER: owner_sid, CREATOR_GROUP: group_sid}
    aces = list(_passed_on(parent_acl.aces, creators, is_directory=file.is_directory))
    if not (aces or settings.inherits_windows_owner):
        return file

    uid = _find_id(owner_sid, who, is_group=False)
    gid = _find_id(group_sid, who, is_group=True)
    if gid is None and not settings.skips_unknown_sids:
        return file
    if settings.inherits_owner and not settings.inherits_windows_owner:
        uid = file.uid
    owned = replace(file, uid=actor.uid if uid is None else uid, gid=actor.gid if gid is None else gid)
    if actor.uid not in (0, file.uid):
        # The creator has given the file away.
        if owned != file or not _may_set_foreign_acl(file, who, settings):
            return file
        actor = replace(who, uid=0)
    if not aces:
        return owned

    if not settings.ignores_system_acls:
        was_chowned = owned != file
        owned = _PosixMapping(owned, who).apply(aces)
        if not was_chowned:
            owned = owned.as_changed_by(actor)
    if not settings.has_acl_xattr:
        return owned
    return replace(owned, windows=WindowsAcl.of_entries(owner_sid, group_sid, aces, owned.digest).pack())


def _may_set_foreign_acl(file: Permissions, who: Credentials, settings: FileSettings) -> bool:
    """With `dos filemode`, any writer may set the ACL of another user's file."""
    return settings.ignores_system_acls or (settings.has_dos_filemode and _is_writer(file, who))


def _is_writer(file: Permissions, who: Credentials) -> bool:
    """As smbd sees it: all entries that apply to a user add up."""
    acl = PosixAcl.of(file.access)
    bits = acl.others
    for trustee, own in ((file.group, acl.group), *acl.named.items()):
        if trustee.id in (who.gids if trustee.is_group else {who.uid}):
            bits |= own & acl.limit
    return bool(bits & WRITE)


def _passed_on(aces: Sequence[Ace], creators: dict[str, str], *, is_directory: bool) -> Iterator[Ace]:
    for ace in aces:
        applies = ace.flags & (CONTAINER_INHERIT if is_directory else OBJECT_INHERIT)
        goes_on = is_directory and ace.flags & PASSED_ON and not ace.flags & NO_PROPAGATE
        if applies:
            yield ace._replace(flags=0, sid=creators.get(ace.sid, ace.sid))
        if goes_on:
            yield ace._replace(flags=ace.flags & PASSED_ON | INHERIT_ONLY)


@dataclass(frozen=True, slots=True)
class _PosixMapping:
    """Gives a file the POSIX ACLs that smbd stores beside a Windows ACL. Methods raise ValueError."""

    file: Permissions
    who: Credentials

    def apply(self, aces: Sequence[Ace]) -> Permissions:
        own = self._bits_by_holder([each for each in aces if not each.flags & INHERIT_ONLY])
        if not own:
            return self.file
        access = self._complete(own, self.file.owner, self.file.group)
        passed_on = self._bits_by_holder([each for each in aces if each.flags & PASSED_ON == PASSED_ON])
        default = self._complete(passed_on, CREATOR_OWNER, CREATOR_GROUP).entries if passed_on else ()
        return replace(self.file.with_access(access.entries), default=default)

    def _bits_by_holder(self, aces: Sequence[Ace]) -> dict[_Holder, int]:
        allows: dict[_Holder, int] = {}
        denies: dict[_Holder, int] = {}
        for ace in aces:
            is_special = ace.sid in (EVERYONE, CREATOR_OWNER, CREATOR_GROUP)
            holders: Sequence[_Holder] = [ace.sid] if is_special else _trustees(ace.sid, self.who)
            if ace.kind == DENY and (allows or is_special):
                raise ValueError("it has a Deny that POSIX cannot express")
            table = allows if ace.kind == ALLOW else denies
            for holder in holders:
                table[holder] = table.get(holder, 0) | ace.bits
        return self._without_denied(allows, denies)

    def _without_denied(self, allows: dict[_Holder, int], denies: dict[_Holder, int]) -> dict[_Holder, int]:
        """POSIX has no Deny, so each becomes an entry with the rights that remain."""
        remaining: dict[Trustee, int] = {}
        for holder, denied in denies.items():
            assert isinstance(holder, Trustee)
            if left := allows.pop(holder, 0) & ~denied:
                allows[holder] = left
            elif denied:
                remaining[holder] = denied

        for trustee, denied in sorted(remaining.items()):  # The users come first.
            bits = allows.get(EVERYONE, 0)
            if not trustee.is_group:
                allows[trustee] = self._add_groups(trustee, bits | denied, allows) & ~denied
                continue
            for holder, own in allows.items():
                user = self._account(holder)
                if user and not user.is_group and own & denied and self._is_member(user, trustee):
                    allows[holder] = own & ~denied
            allows[trustee] = bits & ~denied
        return allows

    def _complete(self, table: dict[_Holder, int], owner: _Holder, group: _Holder) -> PosixAcl:
        """Add the entries that each POSIX ACL needs. owner, group: the holders that stand for these."""
        file = self.file
        others = table.get(EVERYONE, 0)
        if file.is_directory:
            owner_bits = ALL
        elif owner in table:
            owner_bits = table[owner] | READ
        else:
            owner_bits = (self._add_groups(file.owner, file.mode >> 6 & ALL, table) or others) | READ
        group_bits = table.get(group, others)

        # smbd repeats these two as named entries, so that they outlast a chown.
        named = {file.owner: owner_bits, file.group: group_bits}
        for holder, bits in table.items():
            if isinstance(holder, Trustee) and holder not in (owner, group):
                named[holder] = bits
        return PosixAcl(owner_bits, group_bits, others, named, ALL)

    def _add_groups(self, user: Trustee, bits: int, table: dict[_Holder, int]) -> int:
        for holder, own in table.items():
            group = self._account(holder)
            if group and group.is_group and own & ~bits and self._is_member(user, group):
                bits |= own
        return bits

    def _account(self, holder: _Holder) -> Trustee | None:
        if isinstance(holder, Trustee):
            return holder
        return {CREATOR_OWNER: self.file.owner, CREATOR_GROUP: self.file.group}.get(holder)

    def _is_member(self, user: Trustee, group: Trustee) -> bool:
        if user != _session_user(self.who):
            raise ValueError("it depends on the groups of another user")
        return group.id in self.who.gids


def _session_user(who: Credentials) -> Trustee:
    """One of `admin users` works as root, but keeps the own token."""
    if who.uid == 0:
        for trustee in map(unix_trustee, who.sids):
            if trustee and not trustee.is_group and trustee.id:
                return trustee
    return Trustee(is_group=False, id=who.uid)


def _find_id(sid: str, who: Credentials, *, is_group: bool) -> int | None:
    return next((each.id for each in _trustees(sid, who) if each.is_group == is_group), None)


def _trustees(sid: str, who: Credentials) -> list[Trustee]:
    """The ids of a SID. With winbind, it can be both a user and a group."""
    if trustee := unix_trustee(sid):
        return [trustee]
    return _by_sid(who.accounts).get(sid, [])


@lru_cache(maxsize=4)
def _by_sid(accounts: frozenset[Account]) -> dict[str, list[Trustee]]:
    found: dict[str, list[Trustee]] = {}
    for each in accounts:
        found.setdefault(each.sid, []).append(each.trustee)
    return found

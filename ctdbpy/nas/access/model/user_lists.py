# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's five lists of users: whom they admit, and how one name enters or leaves them.

Source: smb.conf(5), and Samba's source3/smbd/share_access.c.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Self

from ctdbpy.nas.access.model.decisions import Decision, Verdict, allowed, refused, unknown
from ctdbpy.nas.access.model.people import Accounts, Person
from ctdbpy.servers.smb.smb_conf import named_list, sids_by_name

#: For each list, the field that has it.
PARAMETERS: Final = {
    "valid users": "valid",
    "invalid users": "invalid",
    "read list": "readers",
    "write list": "writers",
    "admin users": "admins",
}
#: The lists that take a right.
REFUSING: Final = ("invalid users", "read list")
_GROUP_SIGNS: Final = "@+&"

Names = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class UserLists:
    """The lists that count for a share, its own or those of [global].

    An empty `valid` admits everybody. `invalid` overrides it. `writers` overrides `readers` and
    `is_read_only`. `admins` work as root. `strict_readers` are not Samba's: they override `writers`, by a
    Deny in the share's own permissions. `sids` has the entries for which smbd has a SID, each with that SID.
    """

    is_read_only: bool
    valid: Names = ()
    invalid: Names = ()
    readers: Names = ()
    writers: Names = ()
    admins: Names = ()
    strict_readers: Names = ()
    sids: tuple[tuple[str, str], ...] = ()

    @classmethod
    def from_parameters(cls, parameters: Mapping[str, str]) -> Self:
        lists: dict[str, Any] = {"sids": tuple(sids_by_name(parameters).items())}
        for name, field in PARAMETERS.items():
            lists[field] = tuple(named_list(parameters, parameters.get(name, "")))
        return cls(parameters.get("read only", "yes").lower() == "yes", **lists)

    @property
    def entries(self) -> Names:
        return self.valid + self.invalid + self.readers + self.writers + self.admins

    @property
    def has_no_writers(self) -> bool:
        return self.is_read_only and not self.writers

    def grants(self, name: str) -> bool:
        """Whether a list gives a right to this very name."""
        return has_name(self.valid + self.writers + self.admins, name)

    def with_reader(self, name: str) -> UserLists:
        return replace(
            self._admitting(name),
            readers=_with(self.readers, name),
            writers=without_name(self.writers, name),
            admins=without_name(self.admins, name),
        )

    def with_writer(self, name: str) -> UserLists:
        new = replace(self._admitting(name), readers=without_name(self.readers, name))
        if new.is_read_only or new.readers:
            return replace(new, writers=_with(self.writers, name))
        return new

    def without(self, name: str) -> UserLists:
        """The lists without the rights of a name. The caller has to refuse it if `valid` gets empty."""
        new = replace(
            self,
            valid=without_name(self.valid, name),
            writers=without_name(self.writers, name),
            admins=without_name(self.admins, name),
        )
        # A reader whom another entry admits would become a writer, unless that entry says what it is.
        admitting = [each for each in new.valid if is_group(name) or not _is_one_user(each)]
        if new.valid and all(has_name(new.readers + new.writers, each) for each in admitting):
            return replace(new, readers=without_name(self.readers, name))
        return new

    def may_admit_fewer(self, old: UserLists) -> bool:
        keeps_valid = not self.valid or (bool(old.valid) and set(old.valid) <= set(self.valid))
        return not (keeps_valid and set(self.invalid) <= set(old.invalid))

    def may_have_fewer_writers(self, old: UserLists) -> bool:
        if self.is_read_only and not old.is_read_only:
            return True
        if not set(self.strict_readers) <= set(old.strict_readers):
            return True
        return not (set(self.readers) <= set(old.readers) and set(old.writers) <= set(self.writers))

    def may_have_fewer_admins(self, old: UserLists) -> bool:
        return not set(old.admins) <= set(self.admins)

    def _admitting(self, name: str) -> UserLists:
        # A first name would shut out all other users.
        valid = _with(self.valid, name) if self.valid else ()
        return replace(self, valid=valid, invalid=without_name(self.invalid, name))


@dataclass(frozen=True, slots=True)
class ListCheck:
    """Looks a user up in the lists of the share with this name."""

    lists: UserLists
    share: str
    person: Person
    accounts: Accounts

    def may_connect(self) -> Decision:
        invalid = self._find("invalid users", self.lists.invalid)
        if invalid.verdict is Verdict.YES:
            return refused(invalid.cause)
        valid = self._find("valid users", self.lists.valid) if self.lists.valid else allowed("")
        if valid.verdict is Verdict.YES and invalid.verdict is Verdict.UNKNOWN:
            return invalid
        return valid

    def may_write(self) -> Decision:
        if any(map(self._is_member, self.lists.strict_readers)):
            return refused("the user is a reader of the share, whatever the user's groups may do")
        writer = self._find("write list", self.lists.writers)
        reader = self._find("read list", self.lists.readers)
        if writer.verdict is Verdict.YES:
            return writer
        if not self.lists.is_read_only and reader.verdict is Verdict.NO:
            return allowed("")
        if writer.verdict is Verdict.UNKNOWN:
            return writer
        if self.lists.is_read_only:
            return refused("the share is read-only")
        return refused(reader.cause) if reader.verdict is Verdict.YES else reader

    def is_admin(self) -> Decision:
        # smbd expands %S in all lists but this one.
        return self._find("admin users", [each for each in self.lists.admins if "%S" not in each])

    def _find(self, parameter: str, entries: Iterable[str]) -> Decision:
        result = refused(f"'{parameter}' has neither the user nor one of the user's groups")
        sids = dict(self.lists.sids)
        for entry in entries:
            is_member: bool | None = sids.get(entry) in self.person.credentials.sids
            if not is_member and (entry not in sids or parameter in REFUSING):
                is_member = self._is_member(entry.replace("%S", self.share))
            if is_member:
                return allowed(f"'{parameter}' has '{entry}'")
            if is_member is None:
                result = unknown(f"'{parameter}' has '{entry}', whose members are not known")
        return result

    def _is_member(self, entry: str) -> bool | None:
        credentials = self.person.credentials
        if entry in ("%U", "%D%w%U"):
            return True
        if "%" in entry:
            return None
        if entry.upper().startswith("S-1-"):
            return entry.upper() in credentials.sids
        name = entry.lstrip(_GROUP_SIGNS)
        if name == entry:
            user = self.accounts.user(name)
            if user is not None:
                return user.credentials.uid == credentials.uid
        elif entry != f"&{name}":
            group = self.accounts.group(name)
            if group is not None:
                return self.person.is_in(group)
        return None if self.accounts.is_opaque(entry) else False


def is_group(entry: str) -> bool:
    return entry.startswith(tuple(_GROUP_SIGNS))


def has_name(entries: Iterable[str], name: str) -> bool:
    return _folded(name) in map(_folded, entries)


def without_name(entries: Iterable[str], name: str) -> Names:
    return tuple(each for each in entries if _folded(each) != _folded(name))


def _is_one_user(entry: str) -> bool:
    return not (is_group(entry) or "%" in entry or entry.upper().startswith("S-1-"))


def _with(entries: Names, name: str) -> Names:
    return entries if has_name(entries, name) else (*entries, name)


def _folded(entry: str) -> tuple[bool, str]:
    """Whether an entry is a Unix group, and its name as Samba compares it. `&NAME` is only a netgroup."""
    name = entry.lstrip(_GROUP_SIGNS)
    if entry in (name, f"&{name}"):
        return False, entry.casefold()
    return True, name.casefold()

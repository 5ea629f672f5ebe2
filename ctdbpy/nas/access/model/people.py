# SPDX-License-Identifier: GPL-3.0-or-later
"""The users about whom the model is asked, and the accounts that settings name."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, Protocol

from ctdbpy.nas.access.model.permissions import Credentials
from ctdbpy.servers.storage.acls import Account, Trustee

GUESTS: Final = "(guests)"
#: Stands for each user whom no setting and no file names, neither directly nor through a group.
OTHERS: Final = "(others)"

#: Everyone and Network. Source: [MS-DTYP] 2.4.2.4.
_SIDS_OF_ALL: Final = ("S-1-1-0", "S-1-5-2")
_AUTHENTICATED_USERS: Final = "S-1-5-11"
_BUILTIN_GUESTS: Final = "S-1-5-32-546"
#: Stands for the guests' primary group, which is this server's own and has no gid.
_DOMAIN_GUESTS: Final = "S-1-5-21-0-0-0-514"
#: No file has this uid or gid.
_UNUSED_ID: Final = 2**32 - 3


class Login(Enum):
    """Whether smbd accepts a user. RENAMED: the username map gives the user's name to another account."""

    ENABLED = auto()
    DISABLED = auto()
    NO_PASSWORD = auto()
    RENAMED = auto()
    GUEST = auto()


@dataclass(frozen=True, slots=True)
class Person:
    """A user, the guests, or a stand-in for the members of a group, which has the name `@GROUP`."""

    name: str
    credentials: Credentials
    login: Login = Login.ENABLED
    #: A command is about to delete the account. NFS clients can go on using its uid.
    is_removed: bool = False

    @property
    def is_stand_in(self) -> bool:
        return self.credentials.uid == _UNUSED_ID

    def is_in(self, account: Account) -> bool:
        """Whether this is that user, or a member of that group."""
        if account.is_group:
            return account.id in self.credentials.gids
        return account.id == self.credentials.uid


class Accounts(Protocol):
    """The users and groups of a node, before or after a change."""

    def user(self, name: str) -> Person | None: ...

    def group(self, name: str) -> Account | None: ...

    def guest(self) -> Person: ...

    def is_opaque(self, entry: str) -> bool:
        """Whether smbd may find members for a list's entry that is no Unix account, such as a netgroup."""

    def name_of(self, trustee: Trustee | str) -> str:
        """The name of a user, of a @group or of a SID; or else its number."""


def credentials_of(
    uid: int, gid: int, gids: Iterable[int], sids: Iterable[str], *, is_guest: bool = False
) -> Credentials:
    """The credentials of a session, with the SIDs that smbd adds to every token."""
    groups = frozenset({gid, *gids})
    token = {*sids, *_SIDS_OF_ALL, f"S-1-22-1-{uid}"}
    token.update(f"S-1-22-2-{each}" for each in groups)
    if is_guest:
        token.update((_BUILTIN_GUESTS, _DOMAIN_GUESTS))
        return Credentials(uid, gid, groups, frozenset(token), group_sid=_DOMAIN_GUESTS)
    token.add(_AUTHENTICATED_USERS)
    return Credentials(uid, gid, groups, frozenset(token))


def stand_in(name: str, groups: Iterable[Account] = ()) -> Person:
    """A user who owns no file, and is in these groups only."""
    sids = {each.id: each.sid for each in groups}
    return Person(name, credentials_of(_UNUSED_ID, _UNUSED_ID, sids, sids.values()))

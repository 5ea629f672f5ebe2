# SPDX-License-Identifier: GPL-3.0-or-later
"""How smbd admits a user to a share, and as whom the user then works.

Source: smb.conf(5), and Samba's source3/smbd/smb2_service.c and uid.c.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from typing import ClassVar, Final

from ctdbpy.nas.access.model import share_acl
from ctdbpy.nas.access.model.clients import Client, check_hosts, has_names
from ctdbpy.nas.access.model.decisions import Decision, Right, Verdict, all_of, allowed, refused, unknown
from ctdbpy.nas.access.model.people import Accounts, Login, Person
from ctdbpy.nas.access.model.permissions import Credentials
from ctdbpy.nas.access.model.sessions import Parts, Session
from ctdbpy.nas.access.model.user_lists import ListCheck, Names, UserLists
from ctdbpy.servers.facts.locations import CEPH
from ctdbpy.servers.smb.smb_conf import MODULES, split_list

_HOST_LISTS: Final = ("hosts allow", "hosts deny")
#: Beside the lists of users, these decide whether a client that is connected may go on.
_ADMITTING: Final = (*_HOST_LISTS, "available", "guest ok", "guest only", "printable", "server smb encrypt")
_FORCING: Final = ("force user", "force group", "guest only")
#: These modules refuse nothing and change no permissions, or `files` knows how they do.
_KNOWN_MODULES: Final = frozenset(
    (
        *("acl_xattr", "aio_fork", "aio_pthread", "audit", "btrfs", "catia", "ceph", "ceph_new"),
        *("ceph_snapshots", "commit", "crossrename", "default_quota", "dirsort", "extd_audit", "fileid"),
        *("fruit", "full_audit", "glusterfs", "glusterfs_fuse", "io_uring", "offline", "preopen"),
        *("readahead", "recycle", "shadow_copy2", "snapper", "streams_depot", "streams_xattr", "syncops"),
        *("time_audit", "widelinks"),
    )
)
_LOGIN_REFUSALS: Final = {
    Login.DISABLED: "the account is disabled",
    Login.NO_PASSWORD: "the user has no SMB password",
    Login.RENAMED: "'username map' gives the user's name to another account",
}
#: By the value of `map to guest`. To smbd, a renamed user gives a wrong password for the other account.
_MAPPED_TO_GUEST: Final = {
    "bad user": [Login.NO_PASSWORD],
    "bad password": [Login.NO_PASSWORD, Login.RENAMED],
}
_NO_OBJECTION: Final = allowed("")


@dataclass(frozen=True)
class SmbShare:
    """A share as smbd serves it.

    Attributes:
        top: Its directory.
        parameters: All that count for it, with those of [global] and the defaults.
        defaults: Those of [global].
        descriptor: Its own permissions; see `share_acl`.
        strict_readers: See `UserLists`.
        yields_to_home: The user with its name gets the home instead.
        doubt: Why a client may get other parameters than these.
    """

    PROTOCOL: ClassVar = "SMB"

    name: str
    top: Parts
    parameters: Mapping[str, str]
    defaults: Mapping[str, str]
    descriptor: bytes = b""
    yields_to_home: bool = False
    doubt: str = ""
    strict_readers: Names = ()

    @cached_property
    def lists(self) -> UserLists:
        return replace(UserLists.from_parameters(self.parameters), strict_readers=self.strict_readers)

    @property
    def is_for_files(self) -> bool:
        """False for printers and their drivers."""
        return self.name.lower() != "print$" and not self._is_set("printable")

    @property
    def host_lists(self) -> list[list[str]]:
        return [split_list(self._text(name)) for name in _HOST_LISTS]

    @property
    def global_host_lists(self) -> list[list[str]]:
        return [split_list(self.defaults.get(name, "")) for name in _HOST_LISTS]

    def connect(self, person: Person, client: Client | None, accounts: Accounts) -> Session:
        """The session that a user gets. client: None for any that the share admits."""
        if person.login in _MAPPED_TO_GUEST.get(self._text("map to guest").lower(), ()):
            return self._connect_as_guest(person.login, client, accounts)
        listed = ListCheck(self.lists, self.name, person, accounts)
        identity, credentials = self._identity(person, listed, accounts)
        token = person.credentials.sids
        session = Session(
            admission=all_of(*self._objections(person, client), listed.may_connect()),
            reading=share_acl.check(self.descriptor, token, Right.READ),
            writing=all_of(share_acl.check(self.descriptor, token, Right.WRITE), listed.may_write()),
            identity=identity,
            credentials=credentials,
            depth=len(self.top),
            smb=self.parameters,
            delete_child=share_acl.check_delete_child(self.descriptor, token),
        )
        if self.doubt:
            doubt = unknown(self.doubt)
            return replace(session, admission=doubt, reading=doubt, writing=doubt, identity=doubt)
        return session

    def check_names(self, parts: Parts) -> Decision:
        """Whether the share offers a file at all, by the names in its path."""
        if self._vetoes is not None:
            for name in parts[len(self.top) :]:
                if self._vetoes.fullmatch(name):
                    return refused(f"'veto files' has '{name}'")
        if self._shown_empty and "/".join(parts[len(self.top) :]).lower() in self._shown_empty:
            return unknown("'dont descend' shows the folder as empty")
        return _NO_OBJECTION

    # -- clients that are connected --------------------------------------------------------------

    def may_narrow(self, old: SmbShare) -> bool:
        """Whether `takes_from` can be true for anybody."""
        return (
            self._may_admit_fewer(old)
            or self.lists.may_have_fewer_writers(old.lists)
            or self._may_demote(old)
        )

    def takes_from(self, person: Person, client: Client, accounts: Accounts, old: SmbShare) -> bool:
        """Whether a client that is connected to `old` may lose a right by these settings."""
        before, after = (ListCheck(each.lists, each.name, person, accounts) for each in (old, self))
        # The client was admitted, even if only through a group that its user has left since.
        admission = all_of(*self._refusals(person, client), after.may_connect())
        if self._may_admit_fewer(old) and admission.verdict is not Verdict.YES:
            return True

        could_write = all_of(
            share_acl.check(self.descriptor, person.credentials.sids, Right.WRITE), before.may_write()
        )
        loses_writing = could_write.verdict is not Verdict.NO and after.may_write().verdict is not Verdict.YES
        if self.lists.may_have_fewer_writers(old.lists) and loses_writing:
            return True

        # A connection goes on working as the account that it has begun with.
        had, has = old._identity(person, before, accounts)[1], self._identity(person, after, accounts)[1]
        return self._may_demote(old) and has.uid != 0 and not (had.uid == has.uid and had.gids <= has.gids)

    def _may_admit_fewer(self, old: SmbShare) -> bool:
        return self._differs(old, _ADMITTING) or self.lists.may_admit_fewer(old.lists)

    def _may_demote(self, old: SmbShare) -> bool:
        return self._differs(old, _FORCING) or self.lists.may_have_fewer_admins(old.lists)

    def _differs(self, old: SmbShare, names: tuple[str, ...]) -> bool:
        return any(self._text(name).lower() != old._text(name).lower() for name in names)

    # -- admission -------------------------------------------------------------------------------

    def _connect_as_guest(self, login: Login, client: Client | None, accounts: Accounts) -> Session:
        session = self.connect(accounts.guest(), client, accounts)
        cause = _LOGIN_REFUSALS[login]
        if session.admission.verdict is not Verdict.NO:
            cause += ", so 'map to guest' makes the user a guest"
        return replace(session, admission=Decision(session.admission.verdict, cause))

    def _objections(self, person: Person, client: Client | None) -> Iterator[Decision]:
        if person.login in _LOGIN_REFUSALS:
            yield refused(_LOGIN_REFUSALS[person.login])
        if self.yields_to_home and person.name.casefold() == self.name.casefold():
            yield refused("[homes] gives the user the home under the share's name")
        yield from self._refusals(person, client)
        if self._text("username map script"):
            yield unknown("'username map script' decides which account a login gets")
        if person.login is Login.GUEST and self._text("restrict anonymous") == "2":
            yield unknown("'restrict anonymous' keeps some guests out")
        for name in ("root preexec", "preexec"):
            if self._text(name) and self._is_set(f"{name} close"):
                yield unknown(f"the program of '{name}' can refuse a user")

    def _refusals(self, person: Person, client: Client | None) -> Iterator[Decision]:
        if not self._is_set("available"):
            yield refused("the share has 'available = no'")
        if self._is_set("printable"):
            yield refused("the share is a printer")
        if client is not None:
            yield from self._check_client(client)
        if person.login is Login.GUEST:
            if not (self._is_set("guest ok") or self._is_set("guest only")):
                yield refused("the share has 'guest ok = no'")
            if self._text("server smb encrypt").lower() in ("required", "mandatory"):
                yield refused("the share requires encryption, and guests have no key")

    def _check_client(self, client: Client) -> Iterator[Decision]:
        """The lists of [global] count for the connection, even if the share has its own."""
        allow, deny = self.global_host_lists
        # A sample has either an address or a name, so a list of the other kind says nothing about it.
        is_comparable = not (client.is_sample and (client.names or has_names(allow + deny)))
        if not self._is_set("hostname lookups"):
            client = replace(client, names=())
        if is_comparable:
            yield check_hosts(client, allow, deny)
        yield check_hosts(client, *self.host_lists)

    # -- identity --------------------------------------------------------------------------------

    def _identity(
        self, person: Person, listed: ListCheck, accounts: Accounts
    ) -> tuple[Decision, Credentials]:
        """As whom smbd works on files, and why."""
        as_user, credentials = self._forced_user(person, accounts)
        as_group, credentials = self._forced_group(credentials, accounts)
        if credentials.is_anonymous and as_group != _NO_OBJECTION:
            # The forced group replaces a token's second SID. In Samba 4.17's anonymous one, that is Everyone.
            credentials = replace(credentials, may_lack_everyone=True)
        reasons = [as_user, as_group]
        admin = listed.is_admin()
        if admin.verdict is not Verdict.NO:
            credentials = replace(credentials, uid=0)
            reasons.append(admin)
        if CEPH in split_list(self._text(MODULES)):
            credentials = replace(credentials, gids=frozenset({credentials.gid}))
            reasons.append(allowed("vfs_ceph knows only the primary group"))
        for module in split_list(self._text(MODULES)):
            if module.partition(":")[0] not in _KNOWN_MODULES:
                reasons.append(unknown(f"the module '{module}' may have rules of its own"))
        summary = allowed(", ".join(each.cause for each in reasons if each.cause))
        return all_of(*reasons, summary), credentials

    def _forced_user(self, person: Person, accounts: Accounts) -> tuple[Decision, Credentials]:
        name = self._text("force user").replace("%S", self.name)
        if name == "%U":
            if person.login is Login.GUEST:
                return unknown(
                    "'force user' is '%U', which is whatever name a guest sends"
                ), person.credentials
            return _NO_OBJECTION, _as_forced(person, accounts)
        if name:
            user = accounts.user(name)
            if user is None or user.is_removed:
                return _missing("force user", name, name, accounts), person.credentials
            return allowed(f"'force user' is '{name}'"), _as_forced(user, accounts)
        if self._is_set("guest only"):
            return allowed("'guest only' makes each user a guest"), accounts.guest().credentials
        if person.login is Login.GUEST and self._text("map to guest").lower() not in _MAPPED_TO_GUEST:
            return _NO_OBJECTION, replace(person.credentials, is_anonymous=True, may_lack_own_sid=True)
        return _NO_OBJECTION, person.credentials

    def _forced_group(self, credentials: Credentials, accounts: Accounts) -> tuple[Decision, Credentials]:
        text = self._text("force group").replace("%S", self.name)
        if not text:
            return _NO_OBJECTION, credentials
        name = text.removeprefix("+")
        group = accounts.group(name)
        if group is None:
            return _missing("force group", name, f"+{name}", accounts), credentials
        if text != name and group.id not in credentials.gids:
            if self._text("force user") or self._is_set("guest only"):
                return refused(f"the forced user is not in '{name}' of 'force group'"), credentials
            return _NO_OBJECTION, credentials
        gids = credentials.gids | {group.id}
        forced = replace(
            credentials, gid=group.id, gids=gids, sids=credentials.sids | {group.sid}, group_sid=group.sid
        )
        return allowed(f"'force group' is '{name}'"), forced

    # -- parameters ------------------------------------------------------------------------------

    @cached_property
    def _vetoes(self) -> re.Pattern[str] | None:
        patterns = "|".join(map(re.escape, filter(None, self._text("veto files").split("/"))))
        if not patterns:
            return None
        flags = re.DOTALL if self._is_set("case sensitive") else re.DOTALL | re.IGNORECASE
        return re.compile(patterns.replace(r"\*", ".*").replace(r"\?", "."), flags)

    @cached_property
    def _shown_empty(self) -> list[str]:
        return split_list(self._text("dont descend").lower())

    def _text(self, name: str) -> str:
        return self.parameters.get(name, "")

    def _is_set(self, name: str) -> bool:
        return self._text(name).lower() == "yes"


def _as_forced(user: Person, accounts: Accounts) -> Credentials:
    """smbd makes a forced user's token from the Unix account, so it has the Unix primary group.

    Source: create_token_from_username() in Samba's source3/auth/token_util.c.
    """
    is_guest_account = user.credentials.uid == accounts.guest().credentials.uid
    return replace(user.credentials, group_sid="", may_lack_own_sid=is_guest_account)


def _missing(parameter: str, name: str, entry: str, accounts: Accounts) -> Decision:
    """The result for a forced user or group that is no Unix account."""
    if "%" in name or accounts.is_opaque(entry):
        return unknown(f"'{parameter}' is '{name}', whose id is not known")
    return refused(f"'{parameter}' is '{name}', which does not exist")

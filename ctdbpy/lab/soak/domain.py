# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes the accounts of a soak's domain between the bursts, and tries what its users can do.

The controller says who is in which group, and so what each user should get:

    team     the members of one group write, by SMB and by NFS
    staff    all users write, but for the members of another group
    single   only the first user writes
"""

from __future__ import annotations

import errno
import itertools
import json
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from copy import copy
from dataclasses import dataclass
from random import Random
from typing import Final

from impacket import nt_errors

from ctdbpy.errors import LabError
from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import Caller, Nfs3Mount, NfsError, NfsHost
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.soak.history import Attempt, History
from ctdbpy.lab.stack.domain import CONTROLLER, WORKGROUP

#: So many come before each burst.
_CHANGES: Final = 10
_USERS: Final = ("ada", "ben", "cleo", "dirk")
_TEAM, _INTERNS = "team", "interns"
_SHARES: Final = ("team", "staff", "single")
_TIMEOUT_S: Final = 30.0
_SMB_REFUSALS: Final = (nt_errors.STATUS_ACCESS_DENIED, nt_errors.STATUS_ACCOUNT_DISABLED)


@dataclass(slots=True)
class _Account:
    """A user as the controller has it. groups: by their first names."""

    name: str
    groups: set[str]
    is_disabled: bool


class DomainUsers:
    """Accounts are known by their first names. Methods raise `LabError`."""

    def __init__(self, bed: Bed, history: History, log: Callable[[str], None]) -> None:
        self._bed, self._history, self._log = bed, history, log
        self._machine: NfsHost | None = None
        self._names = {each: each for each in (*_USERS, _TEAM, _INTERNS)}
        self._changed_s = dict.fromkeys(_USERS, time.monotonic())
        self._callers: dict[str, Caller] = {}
        self._asked = itertools.cycle(_USERS)

    def create(self) -> None:
        """Add the accounts and their shares."""
        bed, paths = self._bed, {each: self._bed.storage.share_path(each) for each in _SHARES}
        commands = [f"group add {_TEAM}", f"group add {_INTERNS}"]
        commands += [f"user add {user} {PASSWORD}" for user in _USERS]
        commands += [f"group addmembers {_TEAM} ada,ben", f"group addmembers {_INTERNS} ben,cleo"]
        bed.lab.shell(CONTROLLER, "\n".join(f"samba-tool {each}" for each in commands))
        bed.ctl(f"share add team {paths['team']} --write '@{WORKGROUP}\\{_TEAM}'")
        bed.ctl(f"share add staff {paths['staff']} --option 'invalid users=@{WORKGROUP}\\{_INTERNS}'")
        bed.ctl(f"share add single {paths['single']} --write '{WORKGROUP}\\{_USERS[0]}'")
        if "nfs" in bed.services:
            bed.ctl(f"export add {paths['team']} {CLIENT_NETWORK}")
            self._machine = NfsHost(bed.lab, patience_s=_TIMEOUT_S)
        for user in _USERS:
            ids = bed.lab.shell("n0", f"id -u '{WORKGROUP}\\{user}'; id -g '{WORKGROUP}\\{user}'")
            uid, gid = map(int, ids.split())
            self._callers[user] = Caller(uid, gid, ())

    def close(self) -> None:
        if self._machine:
            self._machine.close()

    # -- changes ---------------------------------------------------------------------------------

    def change(self, random: Random) -> None:
        """Make the changes that come before a burst."""
        accounts = self._ask_controller()
        for _ in range(_CHANGES):
            user, group = random.choice(_USERS), random.choice((_TEAM, _TEAM, _INTERNS))
            account = accounts[user]
            kind = random.choice(["membership"] * 6 + ["user", "group", "login"])
            if kind == "membership":
                verb = "removemembers" if group in account.groups else "addmembers"
                command = f"group {verb} {self._names[group]} {self._names[user]}"
                account.groups ^= {group}
            elif kind == "login":
                command = f"user {'enable' if account.is_disabled else 'disable'} {self._names[user]}"
                account.is_disabled = not account.is_disabled
            else:
                renamed = user if kind == "user" else group
                new_name = f"{renamed}{len(self._history.domain_changes)}"
                command = f"{kind} rename {self._names[renamed]} --samaccountname={new_name}"
                self._names[renamed] = new_name
            self._log(f"  in the domain: {command}")
            self._bed.lab.shell(CONTROLLER, f"samba-tool {command}")
            self._history.domain_changes.append(command)
            if kind != "group":
                self._changed_s[user] = time.monotonic()

    def _ask_controller(self) -> dict[str, _Account]:
        def listed(command: str) -> list[str]:
            return self._bed.lab.shell(CONTROLLER, f"samba-tool {command}").split()

        members = {each: listed(f"group listmembers {self._names[each]}") for each in (_TEAM, _INTERNS)}
        enabled = listed("user list --hide-disabled")
        found = {}
        for user in _USERS:
            name = self._names[user]
            found[user] = _Account(
                name, {each for each in members if name in members[each]}, name not in enabled
            )
        return found

    # -- what the users get ----------------------------------------------------------------------

    def survey(self, *, with_logins: bool) -> bool:
        """Try all users at all addresses. Returns whether all got the right answer.

        with_logins: also by SMB. A login tells its node the user's groups, and so hides outdated ones.
        """
        accounts = self._ask_controller()
        attempts = []
        for user, share, protocol, place, is_allowed in self._try_all(accounts, with_logins=with_logins):
            account = accounts[user]
            is_due = {"team": _TEAM in account.groups, "staff": _INTERNS not in account.groups}.get(
                share, user == _USERS[0]
            )
            is_due = is_due and (protocol == "NFS" or not account.is_disabled)
            what = f"{account.name} on '{share}' at {place}"
            attempts.append(
                Attempt(time.monotonic(), self._changed_s[user], protocol, what, is_due, is_allowed)
            )
        self._history.attempts += attempts
        return all(each.is_allowed == each.is_due for each in attempts)

    def _try_all(
        self, accounts: dict[str, _Account], *, with_logins: bool
    ) -> Iterator[tuple[str, str, str, str, bool | None]]:
        for user, address in itertools.product(_USERS, self._bed.addresses):
            if self._machine:
                yield user, "team", "NFS", address, self._by_nfs(self._machine, address, user)
            for share in _SHARES if with_logins else ():
                yield user, share, "SMB", address, self._by_smb(address, share, accounts[user].name)
        for host, user in zip(self._bed.nodes, self._asked, strict=False):
            yield user, "team", "share access", host, self._by_command(host, accounts[user].name)

    def _by_smb(self, address: str, share: str, name: str) -> bool | None:
        """None if the server gives no answer about access."""
        try:
            with closing(smb.SmbConnection(address, share, f"{WORKGROUP}\\{name}", PASSWORD)) as client:
                handle = client.call(smb.create(f"{time.time_ns()}", smb.WRITE_DATA, smb.CREATE_NEW)).handle
                client.call(smb.close(handle))
        except smb.SmbError as error:
            return False if error.status in _SMB_REFUSALS else None
        except OSError:
            return None
        return True

    def _by_nfs(self, machine: NfsHost, address: str, user: str) -> bool | None:
        try:
            path = self._bed.storage.share_path("team")
            mount = Nfs3Mount(copy(machine), address, path, caller=self._callers[user])
            try:
                mount.close(mount.open(f"{time.time_ns()}"))
            finally:
                mount.unmount()
        except NfsError as error:
            return False if error.status in (errno.EACCES, errno.EPERM) else None
        except LabError:
            return None
        return True

    def _by_command(self, host: str, name: str) -> bool | None:
        with suppress(LabError):
            rows = json.loads(self._bed.ctl(f"--json share access team '{WORKGROUP}\\{name}'", host))["rows"]
            return {"yes": True, "no": False}.get(next(e["write"] for e in rows if e["protocol"] == "SMB"))
        return None

# SPDX-License-Identifier: GPL-3.0-or-later
"""Users fill a share, some of its folders are closed, and then grants come and go. Clients are the oracle."""

from __future__ import annotations

import os
import shutil
from collections import Counter
from contextlib import closing
from itertools import product
from pathlib import PurePosixPath
from random import Random
from typing import NamedTuple

from ctdbpy.admin.commands import access, shares
from ctdbpy.errors import ClientError
from tests.cluster.grant_seeds.office import ADMIN, GROUPS, ROOT

FOLDERS = ("a", "a/b", "c", "c/d")
FILES = tuple(f"{folder}/file".lstrip("/") for folder in ("", *FOLDERS))
ACCOUNTS = ("@sales", "@sales", "@audit", "@audit", *GROUPS)
READING = ("list", "read")
COMMANDS = 5
#: How the top of a share with POSIX permissions is made. SALES is the gid of that group.
POSIX_TOPS = ("-m 2775 -g SALES", "-m 2770 -g SALES", "-m 750", "-m 700", "-m 755")


class Attempt(NamedTuple):
    user: str
    protocol: str
    operation: str
    path: str


def members(account):
    return {user for user, teams in GROUPS.items() if account == user or account.removeprefix("@") in teams}


class OfficeTree:
    """One seed. `complaints` is empty if it has passed.

    closed: by folder, the users whom it was closed to. denied: the folders that are closed to one user alone.
    levels: by account, "read" or "write", as the commands have left it.
    """

    def __init__(self, office, seed):
        self._office, self._random = office, Random(seed)
        self._share = f"seed{seed}"
        self._protocols = ("SMB", "NFS") if office.has_nfs else ("SMB",)
        self._has_windows_acls = self._random.random() < 0.45
        self._levels = {"@sales": "write"}
        self._closed, self._denied = {}, {}
        self._owners = {}
        self.log, self.complaints, self.counts = [f"=== seed {seed}"], [], Counter()

    def play(self):
        try:
            self._add_share()
            self._fill()
            for folder in self._random.sample(FOLDERS, self._random.choice([1, 1, 2])):
                self._close(folder)
            results = self._survey()
            self._check_closed(results)
            for _ in range(COMMANDS):
                if not self.complaints:
                    results = self._run_command(results)
            if not self.complaints:
                self._check_model(results)
            if self.complaints:
                self.log.append(self._office.shell(f"cd {ROOT}; getfacl -Rn {self._share} | paste -s -d' '"))
        finally:
            shares.remove(self._office.cluster, share=self._share)
            shutil.rmtree(self._office.path(self._share))

    # -- the tree --------------------------------------------------------------------------------

    def _add_share(self):
        office, path = self._office, f"{ROOT}/{self._share}"
        sales, admin = office.name("@sales"), office.name(ADMIN)
        if self._has_windows_acls:
            options = {"write": (sales,), "allow": (admin,), "option": (f"admin users={admin}",)}
            shares.add(office.cluster, share=self._share, path=path, **options)
            self.log.append("with Windows ACLs")
            return
        top = self._random.choice(POSIX_TOPS)
        allow = (admin, sales) if self._random.random() < 0.5 else ()
        office.shell(f"install -d {top.replace('SALES', str(office.gid('sales')))} {path}")
        shares.add(office.cluster, share=self._share, path=path, acls=False, allow=allow)
        if "SALES" not in top:
            shares.grant(office.cluster, share=self._share, account=sales)
        self.log.append(f"install -d {top}; allow {allow}")

    def _fill(self):
        """A user whom an earlier one's umask keeps out leaves the work to that one."""
        for path in sorted((*FOLDERS, *FILES)):
            drawn = self._random.choice(sorted(members("@sales")))
            protocol, umask = self._random.choice(self._protocols), self._random.choice([0o022, 0o002])
            for user in (drawn, self._owners.get(_parent(path))):
                with closing(self._office.client(user, protocol, self._share, umask)) as client:
                    if client.mkdir(path) if path in FOLDERS else client.create(path):
                        break
            self._owners[path] = user
            self.log.append(f"{user} makes {path} by {protocol}, umask {umask:03o}")

    def _close(self, folder):
        office, owner = self._office, self._owners[folder]
        hr, sales = office.gid("hr"), office.gid("sales")
        # The owner of the folder above could let itself in again.
        others = GROUPS.keys() - {owner}
        victim = self._random.choice(sorted(members("@sales") - {owner, self._owners.get(_parent(folder))}))
        scripts = {
            "chmod 700 .": others,
            f"setfacl -b .; chgrp {hr} .; chmod 770 .": others,
            f"setfacl -b .; chgrp {hr} .; chmod 2770 .": others,
            f"setfacl --set u::rwx,g::---,g:{hr}:rwx,o::--- .": others,
            f"setfacl -x g:{sales} -m g::---,o::--- .": others,
            f"setfacl -m u:{office.uid(victim)}:--- .": {victim},
        }
        ways = [*scripts, *["protect", "deny"] * 3 * self._has_windows_acls]
        way = self._random.choice(ways)
        if way == "protect":
            entry = f"ACL:S-1-22-1-{office.uid(owner)}:ALLOWED/OI|CI/FULL"
            office.smbcacls(self._share, folder, "--set", entry)
            office.smbcacls(self._share, folder, "--inherit", "remove")
            self._closed[folder] = others
        elif way == "deny":
            office.smbcacls(self._share, folder, "--add", f"ACL:S-1-22-1-{office.uid(victim)}:DENIED/0/FULL")
            self._denied[folder] = victim
        else:
            office.shell(f"cd {ROOT}/{self._share}/{folder}; {way}")
            self._closed[folder] = scripts[way]
        self.log.append(f"closed {folder}: {way} ({victim})")
        self.counts["closed folders"] += 1

    # -- what clients get ------------------------------------------------------------------------

    def _survey(self):
        results = {}
        for user, protocol in product(GROUPS, self._protocols):
            with closing(self._office.client(user, protocol, self._share)) as client:
                for operation, path in product(("list", "create"), ("", *FOLDERS)):
                    results[Attempt(user, protocol, operation, path)] = self._try(client, operation, path)
                for operation, path in product(("read", "write", "rename", "delete"), FILES):
                    results[Attempt(user, protocol, operation, path)] = self._try(client, operation, path)
                if protocol == "SMB" and self._levels.get(user) == "read":
                    for operation, path in product(("hide", "empty_acl"), (*FOLDERS, *FILES)):
                        if getattr(client, operation)(path):
                            self.complaints.append(f"the reader {user} can {operation} {path}")
        self.counts["attempts"] += len(results)
        return results

    def _try(self, client, operation, path):
        """The node takes back what the client has done."""
        here, spare = self._office.path(self._share, path), self._office.path("", "spare")
        if operation == "create":
            is_allowed = client.create(f"{path}/new".lstrip("/"))
            (here / "new").unlink(missing_ok=True)
        elif operation == "rename":
            is_allowed = client.rename(path, f"{path}.old")
            if is_allowed:
                here.with_suffix(".old").rename(here)
        elif operation == "delete":
            os.link(here, spare)
            client.delete(path)
            is_allowed = not here.exists()
            spare.rename(here) if is_allowed else spare.unlink()
        else:
            is_allowed = getattr(client, operation)(path)
        return is_allowed

    # -- the commands, and what has to hold ------------------------------------------------------

    def _run_command(self, before):
        verb = self._random.choice(["write", "write", "read", "read", "revoke"])
        account = self._random.choice([*ACCOUNTS, *[*self._levels] * (4 if verb != "write" else 0)])
        arguments = {"share": self._share, "account": self._office.name(account)}
        try:
            if verb == "revoke":
                answer = shares.revoke(self._office.cluster, **arguments)
            else:
                answer = shares.grant(self._office.cluster, **arguments, read_only=verb == "read")
        except ClientError as error:
            self.log.append(f"{verb} {account}: REFUSED: {error}")
            self.counts["refusals"] += 1
            if not self._may_be_refused(verb, account):
                self.complaints.append(f"{verb} {account} is refused")
            self._complain(
                "a refusal has changed", [e for e, now in self._survey().items() if now != before[e]]
            )
            return before
        self.log.append(f"{verb} {account}: {answer.done}; {answer.warning}")
        self.counts["commands"] += 1
        was_writer = self._levels.get(account) == "write" or before.get(Attempt(account, "SMB", "create", ""))
        self._levels[account] = verb
        if verb == "revoke":
            del self._levels[account]

        after = self._survey()
        subjects = members(account)
        changed = [each for each in after if after[each] != before[each]]
        self._complain("another user gains or loses", [each for each in changed if each.user not in subjects])
        if verb == "revoke" or (verb == "read" and was_writer):
            self._complain("it takes a right, and gives", [each for each in changed if after[each]])
        self._check_closed(after)
        for user in subjects:
            self._check_level(user, verb, account, after, answer.warning or "")
        return after

    def _may_be_refused(self, verb, account):
        """Only the revoke of a reader whose group writes."""
        groups = [self._levels.get(f"@{team}") for team in GROUPS.get(account, ())]
        return verb == "revoke" and self._levels.get(account) == "read" and "write" in groups

    def _check_closed(self, results):
        for attempt in filter(results.get, results):
            for folder, users in self._closed.items():
                if attempt.user in users and _is_within(attempt.path, folder):
                    self.complaints.append(f"{folder} is open: {attempt}")
            for folder, user in self._denied.items():
                if attempt.user == user and attempt.path == folder:
                    self.complaints.append(f"{folder} is open despite its Deny: {attempt}")

    def _check_level(self, user, verb, account, results, warning):
        """A level of the user's own outranks those of groups, of which the highest counts."""
        of_groups = {self._levels.get(f"@{team}") for team in GROUPS[user]}
        level = self._levels.get(user) or (
            "write" if "write" in of_groups else "read" * ("read" in of_groups)
        )
        # smbd names the creator of a folder in its default ACL. That entry outranks all groups.
        has_own_entry = account != user and f"the ACL entry of '{self._office.name(user)}'" in warning
        for attempt, is_allowed in results.items():
            if attempt.user != user:
                continue
            is_open = not any(_is_within(attempt.path, each) for each in (*self._closed, *self._denied))
            is_reading = attempt.operation in READING
            is_granted = verb != "revoke" and (is_reading or (verb == level == "write" and not has_own_entry))
            if is_open and is_granted and not is_allowed:
                self.complaints.append(f"it stays closed: {attempt}")
            self.counts["opened"] += is_open and is_granted
            if (
                is_allowed
                and not is_reading
                and level != "write"
                and not self._is_excused(attempt, level, is_open)
            ):
                self.complaints.append(f"{user} has the level {level!r} after {verb} {account}: {attempt}")

    def _is_excused(self, attempt, level, is_open):
        """Without a list that limits a user, the owner of a file or of a folder above can still change it."""
        if attempt.protocol == "SMB" and level == "read":
            return False
        owners = [user for path, user in self._owners.items() if _is_within(attempt.path, path)]
        return attempt.user in owners or not is_open

    def _check_model(self, results):
        """`share access` says who can delete."""
        users = {self._office.name(user).lower(): user for user in GROUPS}
        for row in access.access(self._office.cluster, share=self._share, recursive=True).rows:
            attempt = Attempt(users.get(row.user.lower()), row.protocol, "delete", row.path)
            if attempt in results and row.delete != ("yes" if results[attempt] else "no"):
                self.complaints.append(f"'share access' says {row.delete}, {row.delete_cause}: {attempt}")

    def _complain(self, text, attempts):
        self.complaints += [f"{text}: {each}" for each in attempts]


def _parent(path):
    return path.rpartition("/")[0]


def _is_within(path, folder):
    return PurePosixPath(path).is_relative_to(folder)

# SPDX-License-Identifier: GPL-3.0-or-later
"""What clients get: each user tries to read and to write each file and folder, by SMB and by NFS."""

from __future__ import annotations

import errno
import itertools
import os
from collections.abc import Iterator
from contextlib import closing, suppress
from copy import copy
from pathlib import PurePosixPath
from random import Random
from typing import NamedTuple

from impacket import nt_errors

from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import MOUNTS, Caller, NfsError
from tests.cluster.access_seeds.case import (
    ALIAS,
    GIDS,
    GUESTS,
    LOBBY,
    OFFICE,
    STRANGER,
    USERS,
    Case,
    is_folder,
)
from tests.cluster.access_seeds.stage import Stage, smb_path

RIGHTS = ("read", "write")
#: So many files are made anew for each survey, each by one user in one folder.
_LATER_FILES = 3
_NEW_FILE, _LATER_FILE = "new.doc", "later.doc"
#: Any other error is no answer about access, and fails the test.
_SMB_REFUSALS = {
    nt_errors.STATUS_ACCESS_DENIED,
    nt_errors.STATUS_CANNOT_DELETE,
    nt_errors.STATUS_MEDIA_WRITE_PROTECTED,
    nt_errors.STATUS_OBJECT_NAME_NOT_FOUND,
    nt_errors.STATUS_OBJECT_PATH_NOT_FOUND,
    nt_errors.STATUS_NETWORK_NAME_DELETED,
    nt_errors.STATUS_USER_SESSION_DELETED,
}
_NFS_REFUSALS = {errno.EACCES, errno.EPERM, errno.EROFS}


class Attempt(NamedTuple):
    """What a client tries. With a creator, it is about a file that this user has just made in `path`."""

    share: str
    user: str
    protocol: str
    client: str
    right: str
    path: str
    creator: str = ""

    def __str__(self) -> str:
        target = f"a new file of {self.creator} in {self.path!r}" if self.creator else repr(self.path)
        return f"[{self.share}] {self.user} by {self.protocol} from {self.client}: {self.right} {target}"


Results = dict[Attempt, bool]


class SmbClient:
    """A user's session, with a connection to each share that admits it.

    maximal_access: by share, what the server has granted that connection.
    """

    protocol = "SMB"

    def __init__(self, stage: Stage, case: Case, user: str, address: str) -> None:
        self.user, self.address = user, address
        self.maximal_access: dict[str, int] = {}
        self._trees: dict[str, int] = {}
        self._writing: dict[tuple[str, str], bytes] = {}
        self._session = None
        # Windows sends a name even as a guest. Where that is refused, only anonymous clients are guests.
        guest = STRANGER if case.mentions("map to guest = bad") else ""
        with suppress(smb.SmbError, ConnectionError):
            self._session = stage.log_in(guest if user == GUESTS else user, address)
        for share in case.shares:
            self._connect(share)

    def close(self) -> None:
        if self._session:
            # smbd would close them a moment later, and until then another client's deletion would wait.
            for (share, _path), handle in self._writing.items():
                self._session.tree = self._trees[share]
                with suppress(smb.SmbError, OSError):
                    self._session.call(smb.close(handle))
            self._session.close()
            self._session = None

    def can(self, share: str, right: str, path: str) -> bool:
        """right: one of `RIGHTS`, "create" or "delete". A file that was written stays open."""
        if share not in self._trees:
            return False
        self._session.tree = self._trees[share]
        try:
            self._use(share, right, path)
        except smb.SmbError as error:
            if error.status not in _SMB_REFUSALS:
                raise
            return False
        return True

    def is_connected(self, share: str) -> bool:
        self._session.tree = self._trees[share]
        try:
            self._session.call(smb.close(bytes(16)), expected=nt_errors.STATUS_FILE_CLOSED)
        except smb.SmbError as error:
            # A user who cannot enter the share's top gets this for every request.
            return error.status == nt_errors.STATUS_ACCESS_DENIED
        except ConnectionError:
            return False
        return True

    def destination(self, share: str) -> str:
        """The folder to which a share's name leads, and the rights of the connection."""
        if share not in self._trees and not self._connect(share):
            return "refused"
        self._session.tree = self._trees[share]
        inode = None
        with suppress(smb.SmbError):
            opened = self._session.call(
                smb.create("", smb.READ_ATTRIBUTES, smb.OPEN, contexts={b"QFid": b""})
            )
            self._session.call(smb.close(opened.handle))
            inode = int.from_bytes(opened.contexts[b"QFid"][:8], "little")
        return f"inode {inode} with the access {self.maximal_access[share]:#x}"

    def _connect(self, share: str) -> bool:
        if self._session:
            with suppress(smb.SmbError):
                self.maximal_access[share] = self._session.connect_tree(share)
                self._trees[share] = self._session.tree
        return share in self._trees

    def _use(self, share: str, right: str, path: str) -> None:
        call = self._session.call
        if right == "delete":
            call(
                smb.close(call(smb.create(smb_path(path), smb.DELETE, smb.OPEN, smb.DELETE_ON_CLOSE)).handle)
            )
            return
        access = smb.READ_DATA if right == "read" else smb.WRITE_DATA
        opening = smb.create(smb_path(path), access, smb.CREATE_NEW if right == "create" else smb.OPEN)
        if right == "write" and not path.endswith(_LATER_FILE):
            if (share, path) not in self._writing:
                self._writing[share, path] = call(opening).handle
            call(smb.write(self._writing[share, path], 0, b"x"))
            return
        handle = call(opening).handle
        try:
            if is_folder(path):
                call(smb.list_directory(handle, first=True))
            elif right == "read":
                self._session.read(handle, 0, 1)
        finally:
            call(smb.close(handle))


class NfsClient:
    """A user on a machine that has mounted the export above the tree, if it may.

    It gets all that the server permits. Linux would refuse an owner's write to a read-only file by itself.
    """

    protocol = "NFS"

    def __init__(self, stage: Stage, case: Case, user: str, address: str) -> None:
        self.user, self.address = user, address
        self._case = case
        gid, *gids = (GIDS[name] for name in stage.groups_of(user))
        caller = Caller(USERS[user], gid, tuple(gids))
        # An NFSv4 server ties a client's name to the user who has registered it.
        machine = copy(stage.machines[address])
        machine.name += f"-{user}"
        self._mount = None
        with suppress(NfsError):
            self._mount = MOUNTS[case.nfs_version](machine, stage.address, case.export, caller=caller)

    def close(self) -> None:
        if self._mount:
            self._mount.unmount()
            self._mount = None

    def can(self, share: str, right: str, path: str) -> bool:
        if not self._mount:
            return False
        name = str(self._case.locate(share, path).relative_to(self._case.export))
        try:
            if right == "create":
                self._mount.close(self._mount.open(name, mode=0o644))
            elif is_folder(path):
                self._mount.check_listing(name)
            elif right == "read":
                self._mount.read(self._mount.look_up(name), 0, 1)
            else:
                self._mount.write(self._mount.look_up(name), 0, b"x")
        except NfsError as error:
            if error.status not in _NFS_REFUSALS:
                raise
            return False
        return True


class Survey:
    """The `results` of all attempts at one moment. Its SMB `sessions` stay until it is closed."""

    def __init__(self, stage: Stage, case: Case) -> None:
        self._stage, self._case = stage, case
        self.results: Results = {}
        self.sessions: dict[tuple[str, str], SmbClient] = {}
        self._clients: list[SmbClient | NfsClient] = []
        try:
            self._connect()
            for client, share in itertools.product(self._clients, case.shares):
                for right, path in itertools.product(RIGHTS, case.paths(share)):
                    attempt = Attempt(share, client.user, client.protocol, client.address, right, path)
                    self.results[attempt] = self._try(client, attempt)
            for creation in itertools.islice(self._possible_creations(), _LATER_FILES):
                self._try_later_file(creation)
        except BaseException:
            self.close()
            raise
        for client in self._clients:
            if client.protocol == "NFS":
                client.close()

    def close(self) -> None:
        for client in self._clients:
            client.close()

    def destinations(self) -> dict[tuple[str, str], str]:
        """By login and share's name, where a client arrives. Some of the names have no section."""
        found = {}

        def visit(session: SmbClient) -> None:
            for name in (*self._case.shares, "homes", "ANNA", session.user, "unheard"):
                found[session.user, name] = session.destination(name)

        for user in (*USERS, GUESTS):
            visit(self.sessions[user, OFFICE])
        for login in (ALIAS, STRANGER):
            if self._case.mentions(login):
                with closing(SmbClient(self._stage, self._case, login, OFFICE)) as session:
                    visit(session)
        return found

    def can_repeat(self, attempt: Attempt) -> bool:
        """Whether an attempt still succeeds on this survey's SMB connection, with its open files."""
        try:
            return self._try(self.sessions[attempt.user, attempt.client], attempt)
        except ConnectionError:
            return False

    def _connect(self) -> None:
        addresses = (OFFICE, LOBBY) if self._case.mentions("hosts") else (OFFICE,)
        for user, address in itertools.product((*USERS, GUESTS), addresses):
            self.sessions[user, address] = SmbClient(self._stage, self._case, user, address)
            self._clients.append(self.sessions[user, address])
        if self._case.export:
            # To save time, only one user is also at the second machine.
            for user, address in (*((user, OFFICE) for user in USERS), ("anna", LOBBY)):
                self._clients.append(NfsClient(self._stage, self._case, user, address))

    def _try(self, client: SmbClient | NfsClient, attempt: Attempt) -> bool:
        if attempt.right == "read" or not is_folder(attempt.path):
            return client.can(attempt.share, attempt.right, attempt.path)
        path = str(PurePosixPath(attempt.path, _NEW_FILE))
        try:
            return client.can(attempt.share, "create", path)
        finally:
            self._delete(attempt.share, path)

    def _possible_creations(self) -> Iterator[Attempt]:
        """All surveys of a case have the same order, so that they mostly choose the same ones."""
        attempts = list(self.results)
        Random(self._case.seed).shuffle(attempts)
        for each in attempts:
            is_creation = each.right == "write" and is_folder(each.path)
            if is_creation and (each.protocol, each.client) == ("SMB", OFFICE) and self.results[each]:
                yield each

    def _try_later_file(self, creation: Attempt) -> None:
        share, folder, creator = creation.share, creation.path, creation.user
        path = str(PurePosixPath(folder, _LATER_FILE))
        assert self.sessions[creator, OFFICE].can(share, "create", path)
        for client, right in itertools.product(self._clients, RIGHTS):
            attempt = Attempt(share, client.user, client.protocol, client.address, right, folder, creator)
            self.results[attempt] = client.can(share, right, path)
        self._delete(share, path)

    def _delete(self, share: str, path: str) -> None:
        self._stage.path(self._case.locate(share, path)).unlink(missing_ok=True)


def try_deleting(stage: Stage, case: Case) -> Results:
    """Each user tries to delete each file by SMB. A second name brings it back."""
    results, spare = {}, stage.path("/cluster/spare")
    for user in (*USERS, GUESTS):
        with closing(SmbClient(stage, case, user, OFFICE)) as client:
            for share in case.shares:
                for path in itertools.filterfalse(is_folder, case.paths(share)):
                    file = stage.path(case.locate(share, path))
                    os.link(file, spare)
                    client.can(share, "delete", path)
                    results[Attempt(share, user, "SMB", OFFICE, "delete", path)] = not file.exists()
                    spare.unlink() if file.exists() else spare.rename(file)
    return results

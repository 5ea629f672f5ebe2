# SPDX-License-Identifier: GPL-3.0-or-later
"""Disconnects those SMB clients of this node that have lost a right on a share, and no others.

smbd checks a share's settings when a client connects, and a file's permissions when it is opened. Its own
`close-denied-share` will not do: it overlooks `read only` and the lists of hosts, and with `force user` it
judges the forced user. Source: Samba's source3/smbd/conn_msg.c.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.errors import CtdbpyError
from ctdbpy.nas.access.model.clients import Client
from ctdbpy.nas.access.model.people import Person
from ctdbpy.nas.access.model.smb import SmbShare
from ctdbpy.nas.access.node_accounts import NodeAccounts
from ctdbpy.nas.access.samba_databases import SambaAccounts, read_share_permissions
from ctdbpy.runtime import commands
from ctdbpy.servers.smb.clients.smbstatus import SmbSession, SmbStatus

_TIMEOUT_S: Final = 10
_HOMES: Final = "homes"
#: smbstatus has this uid for a session without a Unix account.
_NO_UID: Final = 2**32 - 1


def disconnect_losers(connection: Connection, changes: Sequence[tuple[SmbShare, SmbShare]]) -> None:
    """Disconnect the clients from whom the new settings of these shares take a right. Raises ServiceError."""
    sessions: list[SmbSession] = []
    try:
        sessions = local_sessions(connection)
        if not sessions:
            return
        defaults = changes[0][1].defaults
        accounts = NodeAccounts(SambaAccounts.read(connection, defaults), defaults)
        descriptors = read_share_permissions(connection)
        for pair in changes:
            descriptor = descriptors.get(pair[1].name.lower(), b"")
            for name in _service_names(pair[1], sessions):
                old, new = (replace(each, name=name, descriptor=descriptor) for each in pair)
                disconnect(sessions, name, partial(_loses, accounts, old, new))
    except CtdbpyError:
        # It is not known who loses a right, and nobody may keep one.
        for _, new in changes:
            for name in _service_names(new, sessions):
                _close_share("smbd", name)


def client_at(address: str, *, needs_name: bool) -> Client:
    """The client with an address. Its name is looked up only if needed, because DNS may be slow."""
    names: tuple[str, ...] = ()
    if needs_name:
        with suppress(OSError):
            names = (socket.gethostbyaddr(address)[0],)
    return Client(address, address, names)


def local_sessions(connection: Connection) -> list[SmbSession]:
    found = []
    for process, sessions in SmbStatus().sessions.items():
        if process.startswith(f"{connection.pnn}:"):
            found += sessions
    return found


def _service_names(share: SmbShare, sessions: list[SmbSession]) -> set[str]:
    """The names under which clients are connected to a share. For [homes], that is each user's own."""
    if share.name.lower() != _HOMES:
        return {share.name}
    separator = share.defaults.get("winbind separator", "\\")
    return {each.user.rpartition(separator)[2] for each in sessions}


def _loses(accounts: NodeAccounts, old: SmbShare, new: SmbShare, session: SmbSession) -> bool:
    person = person_of(session, accounts)
    if person is None or not session.endpoints:
        return True
    needs_name = new.parameters.get("hostname lookups", "").lower() == "yes"
    client = client_at(session.endpoints[0][0], needs_name=needs_name)
    return new.takes_from(person, client, accounts, old)


def person_of(session: SmbSession, accounts: NodeAccounts) -> Person | None:
    guest = accounts.guest()
    if session.uid in (guest.credentials.uid, _NO_UID):
        return guest
    return accounts.user(session.user)


def disconnect(sessions: list[SmbSession], share: str, has_lost: Callable[[SmbSession], bool]) -> None:
    """Samba can close a share only for a whole connection, even if that has sessions of several users."""
    connected = [each for each in sessions if share.lower() in map(str.lower, each.shares)]
    losers = {each.process for each in connected if has_lost(each)}
    if losers and losers == {each.process for each in connected}:
        _close_share("smbd", share)
        return
    for process in sorted(losers):
        _close_share(process, share)


def _close_share(process: str, share: str) -> None:
    # The process of a single client may have ended meanwhile.
    argv = ["smbcontrol", "--", process, "close-share", share]
    commands.run(argv, timeout_s=_TIMEOUT_S, check=process == "smbd")

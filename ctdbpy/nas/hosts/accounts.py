# SPDX-License-Identifier: GPL-3.0-or-later
"""This host's users and groups, with their SMB passwords and sessions."""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Collection, Mapping
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import find_database, read_all, read_locked
from ctdbpy.nas import store
from ctdbpy.nas.access.samba_databases import may_have_passwords, uses_passdb_tdb
from ctdbpy.nas.core.ports import Drift
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.hosts import account_files, account_notices
from ctdbpy.runtime import commands
from ctdbpy.runtime.node import Node
from ctdbpy.servers.smb import password_records, passwords, setup, smbd
from ctdbpy.servers.smb.clients.smbstatus import SmbStatus
from ctdbpy.servers.smb.installation import main_file

_TIMEOUT_S: Final = 10


@dataclass(frozen=True, slots=True)
class HostAccounts:
    """The `ports.Accounts` of this node."""

    node: Node

    def read(self) -> dict[str, str]:
        return account_files.read_texts()

    def editing(self) -> AbstractContextManager[dict[str, str]]:
        return account_files.editing()

    def with_password(self) -> dict[str, bool]:
        return smb_users(self.node)

    def set_enabled(self, name: str, *, is_enabled: bool) -> None:
        passwords.set_enabled(name, is_enabled=is_enabled)

    def delete_password(self, name: str) -> None:
        passwords.delete(name)

    def end_sessions(self, uids: Collection[int], *, on_all_nodes: bool = False) -> None:
        """End whole connections, because Samba cannot end one session of several."""
        if not smbd.is_running(self.node):
            return
        with store.connect(self.node) as connection:
            own = str(connection.pnn)
        for process, sessions in SmbStatus().sessions.items():
            pnn, _, pid = process.partition(":")
            if not any(session.uid in uids for session in sessions):
                continue
            if pnn == own:
                with suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGTERM)
            elif on_all_nodes:
                # This fails if the process has just ended.
                commands.run(["smbcontrol", process, "shutdown"], timeout_s=_TIMEOUT_S, check=False)

    def note_drift(self, drift: list[Drift], document: DesiredState) -> None:
        notices = [account_notices.of_drift(each, document.revision_of(each.key)) for each in drift]
        account_notices.update(self.node, notices, document.revision_of)


def smb_users(node: Node) -> dict[str, bool]:
    """See `passwords.users`. This creates none of Samba's databases in a cluster that has none."""
    defaults: Mapping[str, str] = {}
    # A node that serves only NFS or iSCSI may have Samba's programs, but no smb.conf.
    if shutil.which("smbd") and (node.is_enabled("50.samba") or main_file().exists()):
        defaults = setup.current_configuration(node, is_for_list=True).sections["global"]
    with store.connect(node) as connection:
        if not may_have_passwords(connection, defaults):
            return {}
        if uses_passdb_tdb(defaults):
            found = password_records.users(_read_passdb(connection))
            if found is not None:
                return found
    return passwords.users()


def _read_passdb(connection: Connection) -> dict[bytes, bytes]:
    """This node's copy, which needs no lock of the cluster."""
    database = find_database(connection, "passdb.tdb")
    with read_locked(connection, database) as tdb:
        return {each.key: each.value for each in read_all(database, tdb) if each.value}

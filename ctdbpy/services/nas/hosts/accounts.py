# SPDX-License-Identifier: GPL-3.0-or-later
"""This host's users and groups, with their SMB passwords and sessions."""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Collection
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass

from ctdbpy.services.clients.smbstatus import SmbStatus
from ctdbpy.services.nas import account_notices, store
from ctdbpy.services.nas.core.ports import Drift
from ctdbpy.services.nas.core.state import DesiredState
from ctdbpy.services.nas.hosts import account_files
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import passwords, smbd
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of


@dataclass(frozen=True, slots=True)
class HostAccounts:
    """The `ports.Accounts` of this node."""

    event: ScriptEvent

    def read(self) -> dict[str, str]:
        return account_files.read_texts()

    def editing(self) -> AbstractContextManager[dict[str, str]]:
        return account_files.editing()

    def with_password(self) -> Collection[str]:
        return smb_users(self.event)

    def delete_password(self, name: str) -> None:
        passwords.delete(name)

    def end_sessions(self, uids: Collection[int]) -> None:
        """End whole connections, because Samba cannot end one session of several."""
        if not smbd.is_running(self.event):
            return
        with store.connect(self.event) as connection:
            own = str(connection.pnn)
        for process, sessions in SmbStatus().sessions.items():
            pnn, _, pid = process.partition(":")
            if pnn == own and any(session.uid in uids for session in sessions):
                with suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGTERM)

    def note_drift(self, drift: list[Drift], document: DesiredState) -> None:
        notices = [account_notices.of_drift(each, document.revision_of(each.key)) for each in drift]
        account_notices.update(self.event, notices, document.revision_of)


def smb_users(event: ScriptEvent) -> dict[str, bool]:
    """See `passwords.users`. This creates none of Samba's databases in a cluster that has none."""
    with store.connect(event) as connection:
        exists = connection.try_ask(Control.GETDBPATH, db_id_of("passdb.tdb"))
    if not exists or not shutil.which("pdbedit"):
        return {}
    return passwords.users()

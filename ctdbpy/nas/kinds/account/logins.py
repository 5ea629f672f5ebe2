# SPDX-License-Identifier: GPL-3.0-or-later
"""Who can log in by SMB, and how the nodes disable and enable users.

What keeps a user out is the flag D in Samba's passdb.tdb. So it also holds in a backup, under an older
release, and after `serve --undo`. The nodes keep the flag set as long as `User.disabled` is True. They clear
it only during the change that makes the field False. So a user who was disabled by hand stays so, as does one
whose entry an older release has rewritten without the field.
"""

from __future__ import annotations

from collections.abc import Mapping

from ctdbpy.nas.core.ports import Drift
from ctdbpy.nas.core.run import Run
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.kinds.account.model import User

#: For each user who has an SMB password, by name in lower case: whether that user is enabled.
Logins = Mapping[str, bool]


def after(document: DesiredState, logins: Logins) -> dict[str, bool]:
    """The logins once the nodes have applied a document, which may have a change that is only proposed."""
    result = dict(logins)
    for key, entry in document.under_way(User).items():
        if entry.wanted is None:
            result.pop(key.partition("/")[2], None)
    for user in to_switch(document, logins):
        result[user.identity] = not user.disabled
    return result


def to_switch(document: DesiredState, logins: Logins) -> list[User]:
    """The users whose flag in Samba has to change."""
    return [user for user in _governed(document) if logins.get(user.identity) == user.disabled]


def apply(run: Run) -> None:
    """Disable and enable users in Samba, and end the sessions of those who are being disabled."""
    host = run.host
    governed = _governed(run.document)
    if not governed:
        return
    switched = []
    if to_switch(run.document, host.accounts.with_password()):
        switched = _switch(run)
    # The node that has set a flag may have died before it could end the sessions.
    changing = [user for user in governed if not run.document.entries[user.key].is_settled]
    uids = {user.id for user in (*switched, *changing) if user.disabled}
    if uids:
        host.accounts.end_sessions(uids, on_all_nodes=True)


def _switch(run: Run) -> list[User]:
    """Change the flags by the latest document, because all nodes share them. Returns whose have changed."""
    host = run.host
    with host.cluster.locked():
        latest = host.cluster.read()
        users = run.accepted(to_switch(latest, host.accounts.with_password()))
        for user in users:
            host.accounts.set_enabled(user.name, is_enabled=not user.disabled)
    undone = []
    for user in users:
        if latest.entries[user.key].is_settled:
            undone.append(Drift(user.key, str(user), "enabled", f"ctdbctl user enable {user.name}"))
    host.accounts.note_drift(undone, latest)
    return users


def _governed(document: DesiredState) -> list[User]:
    """The users whose flag the document decides at present."""
    return [user for user in document.values(User) if user.disabled or _is_being_enabled(document, user)]


def _is_being_enabled(document: DesiredState, user: User) -> bool:
    entry = document.entries[user.key]
    if user.disabled is not False or not entry.is_proposed:
        return False
    return entry.good is None or User.from_fields(entry.good).disabled is not False

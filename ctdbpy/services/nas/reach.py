# SPDX-License-Identifier: GPL-3.0-or-later
"""Says who can reach a share's folder, by Samba's list of users and the folder's own permissions."""

from __future__ import annotations

import grp
import pwd
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from ctdbpy.errors import NotFound
from ctdbpy.services.nas import entries
from ctdbpy.services.nas.kinds.share.model import canonical
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import share_list
from ctdbpy.services.storage import acls
from ctdbpy.services.storage.acls import Trustee
from ctdbpy.services.storage.shared_directory import MountedDirectory

#: A private share has this name in its list, because an empty list admits everybody.
ROOT: Final = "root"
_NAMES_MAX: Final = 10


@action("reach.describe", script=entries.SAMBA)
def describe(event: ScriptEvent, *, share: str) -> str:
    """One sentence, which has the share's network path."""
    for each in share_list.list_.function(event):
        if canonical(each["share"]) == canonical(share):
            # With a forced user or group, the folder's permissions are not those of the client.
            is_decisive = each["is_mounted"] and not each["forces_identity"]
            permitted = permitted_names(each["path"]) if is_decisive else None
            audience = format_audience(each["allow"], permitted, admits_guests=each["admits_guests"])
            return rf"\\{each['server']}\{each['share']} {audience}"
    raise NotFound(f"cannot find the share {share!r}")


def format_audience(listed: Sequence[str], permitted: Sequence[str] | None, *, admits_guests: bool) -> str:
    """Say who can reach a share. listed: Samba's `valid users`. permitted: see `permitted_names`."""
    guests = ", and lets guests in without a password" if admits_guests else ""
    if listed:
        names = [each for each in listed if each != ROOT]
        return f"admits only {_join(names)}{guests}" if names else "admits no user yet"
    if permitted is None or "@users" in permitted:
        return f"is open to all users, also without a grant{guests}"
    return f"lets all users connect{guests}, but its folder is open only to {_join(permitted or [ROOT])}"


def permitted_names(directory: str) -> list[str] | None:
    """The users and @groups, other than root, who may enter a directory. None for all. Raises OSError."""
    folder = MountedDirectory(directory)
    status = folder.status()
    acl = acls.unpack_posix(folder.attribute(acls.ACCESS_XATTR)) or acls.posix_entries(status.st_mode, ())
    rights = acls.effective_rights(acl)
    if rights.others & acls.EXECUTE:
        return None
    trustees = [
        (Trustee(is_group=False, id=status.st_uid), status.st_mode >> 6),
        (Trustee(is_group=True, id=status.st_gid), rights.group),
        *rights.named.items(),
    ]
    return sorted({_name(each) for each, bits in trustees if each.id and bits & acls.EXECUTE})


def _name(trustee: Trustee) -> str:
    """The name of a user or @group, or its number if it has none."""
    name = str(trustee.id)
    with suppress(KeyError):
        name = grp.getgrgid(trustee.id).gr_name if trustee.is_group else pwd.getpwuid(trustee.id).pw_name
    return f"@{name}" if trustee.is_group else name


def _join(names: Sequence[str]) -> str:
    shown = ", ".join(f"'{each}'" for each in names[:_NAMES_MAX])
    return shown if len(names) <= _NAMES_MAX else f"{shown} and {len(names) - _NAMES_MAX} more"

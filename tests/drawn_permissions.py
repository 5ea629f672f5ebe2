# SPDX-License-Identifier: GPL-3.0-or-later
"""Draws the permissions of files and the parameters of shares, for a few users and groups."""

from __future__ import annotations

import stat
from dataclasses import replace

from ctdbpy.nas.access.model import windows_acl
from ctdbpy.nas.access.model.permissions import Credentials, Permissions
from ctdbpy.nas.access.model.posix_acl import PosixAcl
from ctdbpy.nas.access.model.windows_acl import ALLOW, DENY, EVERYONE, Ace, WindowsAcl, unix_sid
from ctdbpy.servers.storage.acls import Access, Trustee

#: By uid, the groups of each user, the primary one first.
MEMBERS = {2001: (3001,), 2002: (3001, 3002), 2003: (3003, 3002), 2004: (3004,)}
GIDS = (3001, 3002, 3003, 3004)
TRUSTEES = [*(Trustee(False, uid) for uid in MEMBERS), *(Trustee(True, gid) for gid in GIDS)]

#: How often each parameter is set, and its values.
_PARAMETERS = {
    "vfs objects": (0.45, ["acl_xattr"]),
    "inherit permissions": (0.5, ["yes"]),
    "inherit acls": (0.25, ["yes"]),
    "inherit owner": (0.15, ["windows and unix", "unix only"]),
    "create mask": (0.5, ["0600", "0640", "0660", "0664", "0666", "0777"]),
    "directory mask": (0.5, ["0700", "0750", "0770", "2775", "0777"]),
    "force create mode": (0.2, ["0060", "0664", "0770"]),
    "force directory mode": (0.2, ["0070", "2770", "0775"]),
    "admin users": (0.1, ["u2002", "u2003"]),
    "map archive": (0.2, ["no"]),
    "map readonly": (0.1, ["yes", "permissions"]),
    "store dos attributes": (0.15, ["no"]),
    "nt acl support": (0.05, ["no"]),
    "dos filemode": (0.1, ["yes"]),
    "force unknown acl user": (0.1, ["yes"]),
    "acl_xattr:ignore system acls": (0.2, ["yes"]),
    "acl_xattr:default acl style": (0.3, ["windows", "everyone"]),
}


def credentials(uid):
    gids = MEMBERS[uid]
    trustees = [Trustee(False, uid), *(Trustee(True, gid) for gid in gids)]
    return Credentials(uid, gids[0], frozenset(gids), frozenset({EVERYONE, *map(unix_sid, trustees)}))


def draw_parameters(chance):
    return {
        name: chance.choice(values)
        for name, (share, values) in _PARAMETERS.items()
        if chance.random() < share
    }


def draw_file(chance, *, is_directory, sid_of=unix_sid):
    access = _draw_posix(chance)
    mode = stat.S_IFDIR | chance.choice([0, stat.S_ISGID]) if is_directory else stat.S_IFREG
    file = Permissions(
        chance.choice([0, *MEMBERS]), chance.choice([0, *GIDS]), mode | access.mode, access.entries
    )
    if is_directory and chance.random() < 0.5:
        file = replace(file, default=_draw_posix(chance).entries)
    if chance.random() < 0.4:
        file = replace(file, windows=_draw_windows(chance, file, sid_of).pack())
    return file


def _draw_posix(chance):
    def bits():
        return chance.choice([0, 5, 7, 7, chance.randrange(8)])

    acl = PosixAcl(chance.choice([7, 7, bits()]), bits(), bits())
    if chance.random() < 0.5:
        acl.named = {each: bits() for each in chance.sample(TRUSTEES, chance.randrange(4))}
        acl.mask = chance.choice([acl.used_bits, bits()])
    return acl


def _draw_windows(chance, file, sid_of):
    def flags():
        return chance.choice([3, 3, 3, chance.randrange(16)]) if file.is_directory else 0

    sids = list(map(sid_of, TRUSTEES))
    aces = []
    if chance.random() < 0.2:
        aces.append(Ace(DENY, flags(), chance.choice([Access.FULL, 0x116]), chance.choice(sids)))
    sids += [EVERYONE, windows_acl.CREATOR_OWNER, windows_acl.CREATOR_GROUP]
    for sid in chance.sample(sids, chance.randrange(1, 7)):
        aces.append(Ace(ALLOW, flags(), chance.choice(list(Access)), sid))
    digest = file.digest if chance.random() < 0.85 else b"stale".ljust(32)
    return WindowsAcl.of_entries(sid_of(file.owner), sid_of(file.group), aces, digest)

# SPDX-License-Identifier: GPL-3.0-or-later
"""One node of the test bed, on which one case after the other is installed.

Commands are called in this process, because the start of ctdbctl would cost more than most of them.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import struct
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

from ctdbpy.admin.commands import access, exports, shares, users
from ctdbpy.admin.nas import change
from ctdbpy.client.nodes import Cluster
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import NfsHost
from ctdbpy.lab.stack import StackSpec
from ctdbpy.nas.entries import NFS, SAMBA, Export, Share
from ctdbpy.nas.kinds.account.model import Group, User
from ctdbpy.servers.nfs.client_rules import normalize_clients
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of
from tests.cluster.access_seeds.case import (
    ALIAS,
    EXPORTS,
    GIDS,
    LOBBY,
    NOT_EXPORTED,
    OFFICE,
    SMB_CONF,
    TEAMS,
    UIDS,
    USERS,
    Ace,
    Case,
    is_folder,
    primary_group,
)

_NODE = "n0"
_COMMANDS = {
    "share access": access.access,
    "share adopt": shares.adopt,
    "share grant": shares.grant,
    "share revoke": shares.revoke,
    "share set": shares.set_,
    "user disable": users.disable,
    "user enable": users.enable,
    "user set": users.set_,
    "user remove": users.remove,
    "group remove": users.remove_group,
    "export set": exports.set_,
}
#: Each case replaces this line of smb.conf, and so keeps the lines that ctdbctl has added around it.
_PLACE = "# The case.\n"
_ADOPTED = ("anna", "bert")
_DATABASES = ("ctdbpy_shares.tdb", "registry.tdb", "passdb.tdb", "share_info.tdb")
_SELF_RELATIVE_WITH_DACL = 0x8004


@contextmanager
def new_stage(samba: str | None = None) -> Iterator[Stage]:
    """samba: the version of a stack; by default, this machine's packages."""
    with (
        Bed(StackSpec(1, samba) if samba else 1, services=()) as bed,
        bed.cluster.connect(_NODE) as connection,
        NfsHost(bed.lab, address=OFFICE) as office,
        NfsHost(bed.lab, address=LOBBY) as lobby,
    ):
        yield Stage(bed, Cluster(connection), {OFFICE: office, LOBBY: lobby}, samba)


class Stage:
    """The NAS with the accounts and exports of all cases. machines: the clients, by address."""

    def __init__(self, bed: Bed, cluster: Cluster, machines: dict[str, NfsHost], samba: str | None) -> None:
        self.samba = samba
        self.address = bed.addresses[0]
        self.machines = machines
        self._lab = bed.lab
        self._cluster = cluster
        self._sids: dict[str, str] = {}
        self._shares_with_acl: list[str] = []
        self._has_preloaded_homes = False

        self.path(SMB_CONF).write_text(f"[global]\n  load printers = no\n{_PLACE}")
        self._add_accounts_and_exports()
        self._set_passwords([*USERS])
        self._frame = self.path(SMB_CONF).read_text()
        self._initial = change.read(cluster).document

    def call(self, name: str, **arguments):
        """Run a command, and return its answer. Raises ClientError."""
        return _COMMANDS[name](self._cluster, **arguments)

    def shell(self, script: str) -> str:
        return self._lab.shell(_NODE, script)

    def path(self, inside: object) -> Path:
        """Where this process finds a file of the node."""
        return self._lab.path(_NODE, str(inside))

    def log_in(self, name: str, client: str) -> smb.SmbConnection:
        """A new SMB session; without a name, an anonymous one."""
        with self.machines[client].network():
            return smb.SmbConnection(self.address, "", name, _password(name), source=client)

    def has_user(self, name: str) -> bool:
        return f"\n{name}:" in self.path("/etc/passwd").read_text()

    def groups_of(self, user: str) -> list[str]:
        """A user's groups as the node has them now, the primary one first."""
        rows = [line.split(":") for line in self.path("/etc/group").read_text().splitlines()]
        return [primary_group(user), *(row[0] for row in rows if user in row[3].split(","))]

    def stored(self, case: Case) -> dict[str, object]:
        """All that the node stores about access."""
        found: dict[str, object] = {}
        for name in _DATABASES:
            found[name] = self._cluster.connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(name))
        for name in (*case.texts, "/etc/passwd", "/etc/group"):
            found[name] = self.path(name).read_text()
        for path in (self.path(case.top), *self.path(case.top).rglob("*")):
            status = path.stat()
            acls = {name: os.getxattr(path, name) for name in os.listxattr(path) if "acl" in name.lower()}
            found[str(path.relative_to(self.path(case.top)))] = (
                status.st_mode,
                status.st_uid,
                status.st_gid,
                acls,
            )
        return found

    def install(self, case: Case) -> None:
        """Replace all that the last case has left with this one, whose shares are not adopted yet."""
        self._reset(case)
        self._make_tree(case)
        if any(each.windows for each in case.tree):
            self._set_windows_acls(case)
        self._configure(case.texts)
        for share, aces in case.share_acls.items():
            text = ",".join(repr(replace(ace, trustee=self._sid(ace.trustee))) for ace in aces)
            self.shell(shlex.join(["sharesec", share, "--force", "--replace", text]))
            self._shares_with_acl.append(share)

    def _add_accounts_and_exports(self) -> None:
        script = [
            f"mkdir -m 755 /cluster/home {NOT_EXPORTED} {' '.join(EXPORTS)}",
            f"groupadd -g {GIDS['hr']} hr; groupadd -g {GIDS['bert']} bert",
            f"useradd -M -u {UIDS['visitor']} -g nogroup visitor",
        ]
        for user in _ADOPTED:
            script.append(f"useradd -m -b /cluster/home -u {UIDS[user]} -g {primary_group(user)} {user}")
        self.shell("\n".join(script))
        values = [Group("bert", GIDS["bert"], adopted=True)]
        values += [Group(name, gid) for name, gid in TEAMS.items()]
        values += [
            User(name, uid, name in _ADOPTED, group=primary_group(name)) for name, uid in USERS.items()
        ]
        values += [
            Export(path, normalize_clients(rules), privileged_port=True) for path, rules in EXPORTS.items()
        ]
        outcome = change.change(self._cluster, lambda _current: change.put(*values), scripts=[SAMBA, NFS])
        outcome.require_success("cannot set up the stage")

    def _set_passwords(self, names: list[str]) -> None:
        for name in names:
            shown = self.shell(f"printf '%s\\n' {_password(name)} {_password(name)} | pdbedit -at -u {name}")
            self._sids[name] = re.search(r"User SID:\s+(\S+)", shown)[1]

    def _reset(self, case: Case) -> None:
        """In one change, drop the shares, restore accounts and exports, and give the users their groups."""
        wanted = [*self._initial.values(Group), *self._initial.values(Export)]
        wanted += [
            replace(user, groups=case.teams[user.name], disabled=False) for user in self._initial.values(User)
        ]

        def edit(current: change.Current) -> change.Changes:
            differing = [each for each in wanted if current.document.find(each) != each]
            return change.drop(*current.document.values(Share)) | change.put(*differing)

        while self._shares_with_acl:
            self.shell(shlex.join(["sharesec", self._shares_with_acl.pop(), "--force", "--delete"]))
        self.path(SMB_CONF).write_text(self._frame)
        outcome = change.change(self._cluster, edit)
        outcome.require_success("cannot reset the stage")
        self._set_passwords([name for name in USERS if not outcome.before.get(User, name)])
        if self._has_preloaded_homes:
            # A reload does not make smbd forget these shares.
            # A health check takes this lock, and must not see the restart.
            script = "/etc/ctdb/events/legacy/50.samba.script"
            self.shell(f"flock --close /var/lib/ctdb/scripts/monitor/samba {script} startup")
            self._lab.wait_for(_NODE, "ss -Hltn sport = 445 | grep .")
        self._has_preloaded_homes = case.mentions("auto services") or case.mentions("preload")

    def _make_tree(self, case: Case) -> None:
        # The dry run for an export would list the files of earlier cases, too.
        for earlier in list(self.path("/cluster").glob("*/seed*")):
            shutil.rmtree(earlier)
        for file in case.tree:
            path = self.path(case.top) / file.path
            if is_folder(file.path):
                path.mkdir()
            else:
                path.write_text("data")
            os.chown(path, UIDS[file.owner], GIDS[file.group])
            path.chmod(file.mode)
        self.shell("\n".join(f"setfacl -m {e.acl} {case.top}/{e.path}" for e in case.tree if e.acl))

    def _set_windows_acls(self, case: Case) -> None:
        """Have smbd store them, as it does for Explorer."""
        options = "read only = no\nadmin users = anna\nvfs objects = acl_xattr\n"
        self._configure({SMB_CONF: f"[setup]\npath = {case.top}\n{options}"})
        with closing(self.log_in("anna", OFFICE)) as session:
            session.connect_tree("setup")
            for file in case.tree:
                if file.windows:
                    handle = session.call(smb.create(smb_path(file.path), smb.WRITE_DAC, smb.OPEN)).handle
                    session.call(smb.set_acl(handle, self._descriptor(file.windows)))
                    session.call(smb.close(handle))

    def _configure(self, texts: dict[str, str]) -> None:
        for name, text in texts.items():
            self.path(name).write_text(self._frame.replace(_PLACE, text) if name == SMB_CONF else text)
        # Samba's cache keeps the SIDs of removed users, and the uid of an earlier guest account.
        self.shell("net cache flush; smbcontrol smbd reload-config")

    def _sid(self, trustee: str) -> str:
        if trustee.startswith("@"):
            return f"S-1-22-2-{GIDS[trustee[1:]]}"
        return self._sids.get(trustee, trustee)

    def _descriptor(self, aces: tuple[Ace, ...]) -> bytes:
        """Source: [MS-DTYP] 2.4.6."""
        entries = b""
        for ace in aces:
            authority, *parts = map(int, self._sid(ace.trustee).split("-")[2:])
            sid = struct.pack(f"<BB5xB{len(parts)}I", 1, len(parts), authority, *parts)
            entries += struct.pack("<BBHI", ace.is_deny, ace.flags, 8 + len(sid), ace.mask) + sid
        header = struct.pack("<BxH12xI", 1, _SELF_RELATIVE_WITH_DACL, 20)
        return header + struct.pack("<BxHH2x", 2, 8 + len(entries), len(aces)) + entries


def _password(login: str) -> str:
    return "anna" if login == ALIAS else login


def smb_path(path: str) -> str:
    return "" if path == "." else path.replace("/", "\\")

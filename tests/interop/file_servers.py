# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares the model of single files with a stand-alone smbd and NFS-Ganesha, on drawn cases.

    python -m tests.interop.file_servers DIRECTORY smb|nfs ROUNDS

It has to be the first process of new network, mount and PID namespaces, so the servers end with it. It prints
each difference, and then the counts as JSON.
"""

from __future__ import annotations

import errno
import json
import os
import random
import socket
import stat
import struct
import subprocess
import sys
import time
from collections import Counter
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs.transport import hypers, uints
from ctdbpy.nas.access import file_attributes, tree_permissions
from ctdbpy.nas.access.model import files, new_files
from ctdbpy.nas.access.model.decisions import Right, Verdict
from ctdbpy.nas.access.model.file_changes import TreeChange
from ctdbpy.nas.access.model.permissions import NfsChecks
from ctdbpy.nas.access.model.windows_acl import READ_DATA, WRITE_DATA, WindowsAcl, unix_sid
from ctdbpy.net.rpc import oncrpc
from ctdbpy.servers.storage.acls import Access, Account
from ctdbpy.servers.storage.shared_directory import MountedDirectory
from ctdbpy.waiting import attempts
from ctdbpy.wire.xdr import opaque
from tests.drawn_permissions import GIDS, MEMBERS, credentials, draw_file, draw_parameters

ADDRESS, PASSWORD, DOMAIN = "127.0.0.1", "secret", "S-1-5-21-1-2-3"
TIMEOUT_S = 60
FOLDERS_PER_ROUND = 8
MAPPED_GID = GIDS[2]
ACCOUNTS = frozenset(
    {
        Account(True, MAPPED_GID, f"{DOMAIN}-{MAPPED_GID}"),
        *(Account(False, uid, f"{DOMAIN}-{uid}") for uid in MEMBERS),
    }
)
NFS = oncrpc.RpcService("nfs", oncrpc.NFS, 3, 2049)
MOUNTD = oncrpc.RpcService("mountd", oncrpc.MOUNT, 3, 20048)
MNT, LOOKUP, READ, WRITE, CREATE, MKDIR, READDIR = 1, 3, 6, 7, 8, 9, 16


def main(directory, protocol, rounds):
    assert os.getpid() == 1, "it needs namespaces of its own"
    isolate(directory)
    top = directory / "top"
    top.mkdir()
    run("mount", "--bind", top, "/mnt")  # Users cannot enter pytest's directories.
    top = Path("/mnt")
    shares = {f"s{seed}": draw_parameters(random.Random(seed)) for seed in range(rounds)}
    if protocol == "smb":
        start_smbd(top, shares)
    else:
        start_ganesha(top)

    counts = Counter()
    for share, parameters in shares.items():
        if protocol == "smb":
            clients = [SmbUser(uid, share, parameters) for uid in MEMBERS]
        else:
            clients = [NfsUser(uid, top) for uid in MEMBERS]
        for index in range(FOLDERS_PER_ROUND):
            Case(top, f"{share}-{index}", clients, counts).run()
        for each in clients:
            each.close()
    print(json.dumps(counts))


class Case:
    """A drawn file and a drawn folder, and what the users create in that."""

    def __init__(self, top, name, clients, counts):
        self.top, self.name, self.clients, self.counts = top, name, clients, counts
        self.chance = random.Random(name)

    def run(self):
        name, plain = self.name, f"{self.name}.txt"
        (self.top / name).mkdir()
        (self.top / name / "open").touch()
        self.draw(name)
        (self.top / plain).touch()
        self.draw(plain)
        if self.chance.random() < 0.1:
            read_only = self.chance.choice([b"0x21\0", struct.pack("<2xHH2xIIQ", 5, 5, 1, 0x21, 0)])
            os.setxattr(self.top / plain, file_attributes.DOS_XATTR, read_only)

        for client in self.clients:
            model = files.check_traverse(self.read(name), client.who, client.smb, str)
            self.compare("traverse", name, client, model, client.finds(f"{name}/open"))
        self.try_file(plain, self.read(plain))
        self.try_folder(name, self.read(name), levels=2)

    def draw(self, name):
        sids = {each.trustee: each.sid for each in ACCOUNTS}
        drawn = draw_file(
            self.chance,
            is_directory=(self.top / name).is_dir(),
            sid_of=lambda each: sids.get(each, unix_sid(each)),
        )
        with opened(self.top / name) as file:
            file.chown(drawn.uid, drawn.gid)
            file.chmod(stat.S_IMODE(drawn.mode))
            file_attributes.write(file, tree_permissions.read_permissions(file), drawn)

    def change(self, name, parameters):
        """A grant, a revoke or a chmod on a file whose Windows ACL smbd itself has stored."""
        subject = self.chance.choice(sorted(ACCOUNTS, key=lambda each: each.id))
        change = TreeChange(subject, self.chance.choice([Access.READ, Access.MODIFY, None]), smb=parameters)
        with opened(self.top / name) as file:
            if self.chance.random() < 0.3:
                file.chmod(
                    stat.S_IMODE(file.status().st_mode) ^ self.chance.choice([stat.S_ISVTX, 0o020, 0o004])
                )
            else:
                list(tree_permissions.walk(file, change, tree_permissions.Mode.WRITE))

    def read(self, name):
        with opened(self.top / name) as file:
            return tree_permissions.read_permissions(file)

    def try_file(self, name, file):
        for client in self.clients:
            for right in (Right.READ, Right.WRITE):
                model = files.check(file, client.who, right, client.smb, str)
                self.compare(right, name, client, model, client.uses(name, right))

    def try_folder(self, name, folder, levels):
        creators = []
        for client in self.clients:
            model = files.check(folder, client.who, Right.READ, client.smb, str)
            self.compare("list", name, client, model, client.lists(name))
            creates = client.creates(f"{name}/{client.who.uid}", is_directory=False)
            model = files.check(folder, client.who, Right.WRITE, client.smb, str)
            self.compare("create", name, client, model, creates)
            if creates:
                creators.append(client)
        if not (creators and levels):
            return

        # What is new is judged by its predicted permissions, so these have to be right in effect, too.
        client = self.chance.choice(creators)
        if file := self.predict(f"{name}/{client.who.uid}", folder, client, f"{name}.new"):
            self.try_file(f"{name}.new", file)
            if file.windows:
                self.change(f"{name}.new", client.smb)
                self.try_file(f"{name}.new", self.read(f"{name}.new"))
        if client.creates(f"{name}/sub", is_directory=True) and (
            below := self.predict(f"{name}/sub", folder, client, f"{name}.sub")
        ):
            self.try_folder(f"{name}.sub", below, levels - 1)

    def predict(self, name, folder, client, new_name):
        """Compare a new file with the model's, and move it to where all users reach it."""
        real = self.read(name)
        (self.top / name).rename(self.top / new_name)
        model = new_files.create(folder, client.who, client.smb, is_directory=real.is_directory)
        self.counts["new files" if model else "unknown"] += 1
        if model and replace(model, windows=b"") != replace(real, windows=b""):
            self.report(
                "new", name, client, f"in    {show(folder)}", f"model {show(model)}", f"real  {show(real)}"
            )
            return None
        return model

    def compare(self, what, name, client, model, is_allowed):
        self.counts[model.verdict] += 1
        if model.verdict is (Verdict.NO if is_allowed else Verdict.YES):
            self.report(what, name, client, show(self.read(name)), f"model {model.verdict}: {model.cause}")

    def report(self, what, name, client, *lines):
        self.counts["differences"] += 1
        print(f"{what} {name} by {client.who.uid} with {client.smb}", *lines, sep="\n    ")


def show(file):
    def spell(entries):
        letters = {1: "u", 2: "u", 4: "g", 8: "g", 16: "m", 32: "o"}
        return ",".join(
            f"{letters[tag]}{number if number >= 0 else ''}:{bits}" for tag, bits, number in entries
        )

    text = f"{file.uid}:{file.gid} {file.mode:o} {spell(file.access)} default {spell(file.default)}"
    if file.windows:
        acl = WindowsAcl(file.windows)
        text += f" {'valid' if acl.digest == file.digest else 'stale'} {acl.owner}:{acl.group}"
        text += "".join(f" {'AD'[each.kind]}/{each.flags:x}/{each.bits}/{each.sid}" for each in acl.aces)
    return text.replace(DOMAIN, "D")


# --- the clients ----------------------------------------------------------------------------------


class SmbUser:
    def __init__(self, uid, share, parameters):
        who = credentials(uid)
        sids = {each.sid for each in ACCOUNTS if unix_sid(each.trustee) in who.sids}
        # A primary group without a mapping becomes Domain Users, which has no gid.
        group_sid = f"{DOMAIN}-{MAPPED_GID if who.gid == MAPPED_GID else 513}"
        self.who = replace(who, sids=who.sids | sids | {group_sid}, group_sid=group_sid, accounts=ACCOUNTS)
        if parameters.get("admin users") == f"u{uid}":
            self.who = replace(self.who, uid=0)
        self.smb = parameters
        self._connection = smb.SmbConnection(ADDRESS, share, f"u{uid}", PASSWORD)

    def close(self):
        self._connection.close()

    def finds(self, name):
        return self._opens(name, smb.READ_ATTRIBUTES, smb.OPEN)

    def uses(self, name, right):
        return self._opens(name, READ_DATA if right is Right.READ else WRITE_DATA, smb.OPEN)

    def lists(self, name):
        return self._opens(name, READ_DATA, smb.OPEN, smb.DIRECTORY, lists=True)

    def creates(self, name, *, is_directory):
        if is_directory:
            return self._opens(name, smb.READ_ATTRIBUTES, smb.CREATE_NEW, smb.DIRECTORY)
        return self._opens(name, WRITE_DATA, smb.CREATE_NEW)

    def _opens(self, name, *how, lists=False):
        try:
            handle = self._connection.call(smb.create(name.replace("/", "\\"), *how)).handle
            try:
                if lists:
                    self._connection.call(smb.list_directory(handle, first=True))
            finally:
                self._connection.call(smb.close(handle))
        except smb.SmbError:
            return False
        return True


class NfsUser:
    """Asks by NFSv3, without the checks that a kernel's client adds."""

    smb = None

    def __init__(self, uid, top):
        library = next(Path("/usr/lib").glob("*/ganesha/libfsalvfs.so")).read_bytes()
        checks = NfsChecks.CONVERTED_ACL if b"posix_acl_2_fsal_acl" in library else NfsChecks.MODE
        self.who = replace(credentials(uid), nfs_checks=checks)
        ids = uints(uid, self.who.gid, len(self.who.gids), *self.who.gids)
        self._credential = uints(1) + opaque(uints(0) + opaque(b"client") + ids)
        with closing(connect(MOUNTD.port)) as self._socket:
            self._root = self._call(MNT, opaque(bytes(top)), MOUNTD).opaque()
        self._socket = connect(NFS.port)

    def close(self):
        self._socket.close()

    def finds(self, name):
        folder, last = name.split("/")
        return self._may(LOOKUP, folder, opaque(last.encode()))

    def uses(self, name, right):
        if right is Right.READ:
            return self._may(READ, name, hypers(0) + uints(1))
        return self._may(WRITE, name, hypers(0) + uints(1, 0) + opaque(b"x"))

    def lists(self, name):
        return self._may(READDIR, name, hypers(0, 0) + uints(4096))

    def creates(self, name, *, is_directory):
        folder, last = name.split("/")
        if is_directory:
            return self._may(MKDIR, folder, opaque(last.encode()) + uints(True, 0o755, 0, 0, 0, 0, 0))
        return self._may(CREATE, folder, opaque(last.encode()) + uints(0, True, 0o644, 0, 0, 0, 0, 0))

    def _may(self, procedure, name, arguments):
        handle = self._call(LOOKUP, opaque(self._root) + opaque(name.encode())).opaque()
        return self._call(procedure, opaque(handle) + arguments) is not None

    def _call(self, procedure, arguments, service=NFS):
        xid = random.getrandbits(31)
        self._socket.sendall(
            oncrpc.record(oncrpc.encode_call(xid, service, procedure, arguments, self._credential))
        )
        reply = oncrpc.decode_reply(xid, oncrpc.read_record(self._socket, time.monotonic() + TIMEOUT_S))
        status = reply.uint()
        assert status in (0, errno.EACCES, errno.EPERM), status
        return None if status else reply


# --- the servers ----------------------------------------------------------------------------------


def isolate(directory):
    """Give these namespaces their own accounts, and their own state of the servers."""
    os.umask(0o022)
    run("ip", "link", "set", "lo", "up")
    for each in ("/run", "/etc/samba", "/var/lib/samba", "/var/cache/samba", "/var/log", "/var/lib/nfs"):
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", each)
    for each in (
        "/run/samba",
        "/run/ganesha",
        "/var/lib/samba/private",
        "/var/log/samba",
        "/var/lib/nfs/ganesha",
    ):
        os.mkdir(each)
    lines = {
        "passwd": [f"u{uid}:x:{uid}:{gids[0]}::/:/bin/false" for uid, gids in MEMBERS.items()],
        "group": [
            f"g{gid}:x:{gid}:" + ",".join(f"u{e}" for e in MEMBERS if gid in MEMBERS[e]) for gid in GIDS
        ],
    }
    for name, own in lines.items():
        (directory / name).write_text("\n".join([*own, Path("/etc", name).read_text()]))
        run("mount", "--bind", directory / name, f"/etc/{name}")


def start_smbd(top, shares):
    lines = ["[global]", "netbios name = files", "load printers = no", "read only = no"]
    # These only save time.
    lines += ["case sensitive = yes", "change notify = no"]
    for share, parameters in shares.items():
        lines += [f"[{share}]", f"path = {top}", *(f"{name} = {value}" for name, value in parameters.items())]
    Path("/etc/samba/smb.conf").write_text("\n".join([*lines, ""]))
    run("net", "setlocalsid", DOMAIN)
    run("net", "groupmap", "add", f"rid={MAPPED_GID}", f"unixgroup=g{MAPPED_GID}")
    for uid in MEMBERS:
        run("pdbedit", "-a", "-t", "-u", f"u{uid}", "-U", f"{DOMAIN}-{uid}", text=f"{PASSWORD}\n" * 2)
    run("smbd", "--daemon")
    connect(smb.PORT).close()


def start_ganesha(top):
    Path("/run/ganesha.conf").write_text(f"""
        NFS_CORE_PARAM {{
            Protocols = 3; MNT_Port = {MOUNTD.port}; Enable_NLM = false; Enable_RQUOTA = false;
            Allow_Set_Io_Flusher_Fail = true;
        }}
        NFSV4 {{ Graceless = true; }}
        MDCACHE {{ Dir_Chunk = 0; }}
        EXPORT {{
            Export_Id = 1; Path = {top}; Pseudo = {top}; Protocols = 3; Access_Type = RW; SecType = sys;
            Attr_Expiration_Time = 0; FSAL {{ Name = VFS; }}
        }}
    """)
    run("rpcbind")
    run("ganesha.nfsd", "-f", "/run/ganesha.conf", "-L", top / "ganesha.log")


def connect(port):
    for _ in attempts(0.1, TIMEOUT_S):
        with suppress(ConnectionRefusedError):
            return socket.create_connection((ADDRESS, port), TIMEOUT_S)
    raise TimeoutError(f"no server listens on port {port}")


def run(*argv, text=""):
    subprocess.run(argv, input=text, text=True, stdout=subprocess.DEVNULL, check=True, timeout=TIMEOUT_S)


@contextmanager
def opened(path):
    file = os.open(path, os.O_RDONLY)
    try:
        yield MountedDirectory(file)
    finally:
        os.close(file)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]))

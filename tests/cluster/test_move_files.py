# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl move-files` loses no write of SMB, NFS and iSCSI clients, wherever it fails or is killed."""

from __future__ import annotations

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from threading import Event

import pytest

from ctdbpy.errors import LabError, ServiceError
from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD
from ctdbpy.net.rpc.nfs3 import Nfs3Client
from tests.cluster.initiators import INITIATOR, Initiator, target_of

pytestmark = [pytest.mark.release, pytest.mark.timeout(900), pytest.mark.programs("rsync")]

MOVE = "move-files /srv /cluster/nas --yes"
#: The lab's /etc/mtab is for NFS-Ganesha, which would not export a tmpfs.
OWN_DISK = "mount -t tmpfs -o mode=755 disk /srv; echo disk /srv ext4 rw 0 0 >>/etc/mtab"
KILLED = """
import os, sys
from ctdbpy.admin.moving import steps
from ctdbpy.cli.ctdbctl.program import main
setattr(steps.Mover, sys.argv.pop(1), lambda *_: os.kill(os.getpid(), 9))
sys.exit(main())
"""
RECORD_BYTES = 8
PERMISSIONS = (
    "cd {}; getfacl -Rn team disks | paste -s | sed 's/\\t\\t/\\n/g' | sort; getfattr -dm- team/kept"
)


@pytest.fixture
def bed():
    with Bed(1, []) as bed:
        address = bed.addresses[0]
        bed.lab.shell("n0", OWN_DISK)
        bed.ctl(f"export add /srv/builds {CLIENT_NETWORK} --no-root-squash --no-privileged-port")
        bed.add_users("nina")
        bed.ctl("share add team /srv/team --write nina --comment Documents")
        portal = f"--address {address} --initiator {INITIATOR}"
        bed.ctl(f"lun add {target_of(address)} /srv/disks/mail --size 4M {portal}")
        put = f"smbclient -s /dev/null //{address}/team -U nina%{PASSWORD} -c 'put /etc/passwd kept'"
        bed.lab.wait_for("c0", put)
        yield bed


def record(number):
    return f"{number:07}\n".encode()


def smb_writes(address):
    with closing(smb.SmbConnection(address, "team", "nina", PASSWORD, connect_timeout_s=1)) as connection:
        handle = connection.call(smb.create("log", smb.READ_AND_WRITE, smb.OPEN_IF)).handle
        yield lambda offset, data: connection.call(smb.write(handle, offset, data))


def nfs_writes(address):
    client = Nfs3Client(address)
    top = client.mount("/srv/builds")
    with suppress(FileExistsError):
        client.create(top, "log")
    file = client.lookup(top, "log")
    yield lambda offset, data: client.write(file, offset, data)


class Writer:
    """Writes each record until it is acknowledged, and never again. It reconnects after each error."""

    def __init__(self, connect):
        self.connect, self.count, self.ends = contextmanager(connect), 0, Event()
        self.error = None

    def run(self, bed):
        with bed.lab.network("c0"):
            while not self.ends.wait(0.1):
                try:
                    self._write(bed.addresses[0])
                except (OSError, ServiceError, smb.SmbError) as error:
                    self.error = error

    def _write(self, address):
        with self.connect(address) as write:
            while not self.ends.wait(0.02):
                write(self.count * RECORD_BYTES, record(self.count))
                self.count += 1

    def wait(self):
        before = self.count
        with suppress(LabError):
            wait_until("the client writes", lambda: self.count > before + 5, timeout_s=90)
        assert self.count > before + 5, self.error


@contextmanager
def writing(bed):
    writers = {"team": Writer(smb_writes), "builds": Writer(nfs_writes)}
    with ThreadPoolExecutor() as pool:
        jobs = [pool.submit(each.run, bed) for each in writers.values()]
        try:
            for each in writers.values():
                each.wait()
            yield writers
        finally:
            for each in writers.values():
                each.ends.set()
            for job in jobs:
                job.result()


def kill_at(bed, step):
    argv = [sys.executable, "-P", "-c", KILLED, step, *MOVE.split()]
    done = bed.lab.run("n0", argv, timeout_s=240, check=False)
    assert done.returncode in (-9, 137), done


def settings(bed):
    """All of the dump, except what a move changes."""
    lines = bed.ctl("dump").replace("/cluster/nas/", "/srv/").splitlines()
    return [each for each in lines if not each.strip().startswith(("#", "id:", "mount path:"))]


def test_no_write_is_lost_although_the_move_fails_and_is_killed_at_each_step(bed):
    lab = bed.lab
    before = settings(bed)
    with writing(bed) as writers, closing(Initiator(lab, bed.addresses[0])) as disk:
        assert disk.ask("login").startswith("in")
        identity = disk.ask("identity")
        permissions = lab.shell("n0", PERMISSIONS.format("/srv"))

        lab.shell("n0", "mkdir -p /cluster/nas/team; touch /cluster/nas/team/precious")
        assert "has files already" in bed.refusal(MOVE)
        lab.shell("n0", "rm /cluster/nas/team/precious")
        assert "mount the cluster file system" in bed.refusal("move-files /srv/team /srv/other --yes")

        # The export comes first.
        kill_at(bed, "_close")
        kill_at(bed, "_copy_until_equal")
        lab.wait_for("n0", "ctdbctl status | grep \"repeat 'ctdbctl move-files /srv /cluster/nas'\"")
        assert "first finish" in bed.refusal("move-files /srv/team /cluster/team --yes")
        holder = "exec 3>>/srv/builds/local; ctdbctl"
        refusal = lab.run(
            "n0", ["sh", "-c", f"{holder} {MOVE} 3>&-; exit"], timeout_s=240, check=False
        ).stderr
        assert "open for writing; clients have the old files again" in refusal
        writers["builds"].wait()

        kill_at(bed, "_switch")
        for name in ("builds", "disks", "team"):
            if name == "disks":
                disk.say("fill 4000 0.02")
            kill_at(bed, "_retire_old_files")
            if name in writers:
                writers[name].wait()
            argv = [sys.executable, "-P", "-c", KILLED, "_create_parents", *MOVE.split()]
            done = lab.run("n0", argv, timeout_s=240, check=False)
        assert done.returncode == 0 and "/srv/team.before-move" in done.stdout, done

        for each in writers.values():
            each.wait()
        disk.hear_again()
        disk.stop()
        assert disk.ask("verify") == "done" and disk.ask("identity") == identity

    for name, each in writers.items():
        written = lab.path("n0", f"/cluster/nas/{name}/log").read_bytes()
        assert written.startswith(b"".join(map(record, range(each.count))))
    assert settings(bed) == before
    assert lab.shell("n0", PERMISSIONS.format("/cluster/nas")) == permissions
    assert (
        lab.shell("n0", "realpath /srv/team /srv/disks/mail")
        == "/cluster/nas/team\n/cluster/nas/disks/mail\n"
    )
    (export,) = json.loads(bed.ctl("--json export list"))["exports"]
    assert (export["path"], export["mount_path"]) == ("/cluster/nas/builds", "/srv/builds")
    assert "cannot find a share" in bed.refusal(MOVE)
    lab.wait_for("n0", "ctdbctl status --check")

# SPDX-License-Identifier: GPL-3.0-or-later
"""With the product as shipped, a Linux program that waits for an NFS lock gets it when it is free.

The other tests show the faults of outside programs that the known issues describe, and the ways round them.
If one of them fails because the fault is gone, change that page.
"""

from __future__ import annotations

import itertools
import time
from contextlib import ExitStack

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import EXPORT, Bed
from ctdbpy.lab.clients.programs import LinuxClient
from ctdbpy.lab.stack import StackSpec
from tests.cluster.nfs_failover import lock_node_of
from tests.cluster.people import wait_for_status

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

#: The name of a share of the export's directory.
SMB = "both"
#: Linux asks again within 30 s. The rest is for a busy machine.
NEXT_TRY_S = 35
TIMEOUT_S = 180
CONFIGURATION = "/etc/ganesha/ganesha.conf"
serial = itertools.count()

#: Takes the locks of its last arguments, one after the other, and keeps them until a file exists.
LOCKER = """/usr/bin/python3 -IS -uc 'import fcntl, os, sys, time
file = open(sys.argv[1], "r+")
for mode in sys.argv[3:]:
    print("asks", mode)
    fcntl.lockf(file, getattr(fcntl, "LOCK_" + mode))
    print("has", mode)
while not os.path.exists(sys.argv[2]):
    time.sleep(0.1)'"""
#: Writes to a file that it has read before. A new process would ask the server about the directory.
REWRITER = """/usr/bin/python3 -IS -uc 'import os, sys, time
os.chdir(sys.argv[1])
open("file").read()
print("has read")
while not os.path.exists(sys.argv[2]):
    time.sleep(0.1)
with open("file", "w") as file:
    print("new", file=file, flush=True)
    os.fsync(file.fileno())
print("has written")'"""
LONE_SERVER = """
NFS_CORE_PARAM { Protocols = 4; Allow_Set_Io_Flusher_Fail = true; }
NFSv4 { Graceless = true; Only_Numeric_Owners = true; }
EXPORT { Export_Id = 7; Path = /lone; Pseudo = /lone; Access_Type = RW; Protocols = 4; FSAL { Name = CEPH; } }
"""


class Program:
    """A program on a client that takes a path, and goes on when `release` is called."""

    def __init__(self, client, program, path, *words):
        name = f"program{next(serial)}"
        self._client, self._signal = client, f"/run/home/{name}"
        self._log = client.start(f"{program} {path} {self._signal} {' '.join(words)}", name)

    def has_said(self, text):
        return text in self._log.read_text()

    def wait_for(self, text, timeout_s=TIMEOUT_S):
        wait_until(f"the program has said {text!r}", lambda: self.has_said(text), timeout_s=timeout_s)
        return self

    def release(self):
        self._client.run(f"touch {self._signal}")


@pytest.fixture(scope="module")
def bed():
    with Bed(StackSpec(3, "4.25", "cephfs"), ["nfs", "smb"]) as bed:
        bed.ctl(f"share add {SMB} {EXPORT}")
        bed.wait_no_grace()
        yield bed


@pytest.fixture(scope="module")
def clients(bed):
    """Two clients of different nodes, neither of which is the lock node."""
    addresses = [own[0] for host, own in bed.holders().items() if host != lock_node_of(bed.lab.shell)]
    with ExitStack() as stack:
        yield [stack.enter_context(LinuxClient(bed, each, ["nfs3", "nfs4", SMB])) for each in addresses]


def new_file(client):
    name = f"file{next(serial)}"
    client.run(f"echo old >/mnt/nfs4/{name}; chmod 666 /mnt/nfs4/{name}")
    return name


def hold_and_wait(clients, holds_by, waits_by, held="EX", wanted=("EX",)):
    name = new_file(clients[0])
    holder = Program(clients[0], LOCKER, f"/mnt/{holds_by}/{name}", held).wait_for(f"has {held}")
    waiter = Program(clients[1], LOCKER, f"/mnt/{waits_by}/{name}", *wanted).wait_for(f"asks {wanted[-1]}")
    return holder, waiter


@pytest.mark.parametrize("waits_by", ["nfs3", "nfs4"])
@pytest.mark.parametrize(
    ("holds_by", "held", "wanted"),
    [
        ("nfs4", "EX", ("EX",)),
        ("nfs3", "EX", ("EX",)),
        (SMB, "EX", ("EX",)),
        ("nfs4", "EX", ("SH",)),
        ("nfs4", "SH", ("SH", "EX")),
    ],
    ids=["nfs4", "nfs3", "smb", "reader", "upgrade"],
)
def test_a_waiter_at_another_node_has_a_freed_lock_at_its_next_try(clients, waits_by, holds_by, held, wanted):
    holder, waiter = hold_and_wait(clients, holds_by, waits_by, held, wanted)
    time.sleep(4)
    assert not waiter.has_said(f"has {wanted[-1]}")
    holder.release()
    freed_s = time.monotonic()
    waiter.wait_for(f"has {wanted[-1]}", NEXT_TRY_S).release()
    print(f"it has waited {time.monotonic() - freed_s:.1f} s for the free lock")


def test_a_test_for_a_lock_misses_the_holder_at_another_node(clients):
    name = new_file(clients[0])
    holder = Program(clients[0], LOCKER, f"/mnt/nfs4/{name}", "EX").wait_for("has EX")
    ask = "import os, sys; os.lockf(os.open(sys.argv[1], os.O_RDWR), os.F_TEST, 0); print('free')"
    said = [each.run(f'/usr/bin/python3 -ISc "{ask}" /mnt/nfs4/{name}', check=False) for each in clients]
    assert [each == "free" for each in said] == [False, True]
    holder.release()


def test_linuxs_smb_client_frees_a_flock_that_a_second_process_has_tried_but_no_record_lock(clients):
    def is_free(mount, name):
        return clients[1].run(f"flock -n 3 3<>/mnt/{mount}/{name} && echo free", check=False) == "free"

    first, second = new_file(clients[0]), new_file(clients[0])
    log = clients[0].start(f"flock /mnt/{SMB}/{first} sh -c 'echo has it; sleep 60'", "flock")
    wait_until("the holder has its lock", lambda: "has it" in log.read_text(), timeout_s=TIMEOUT_S)
    holder = Program(clients[0], LOCKER, f"/mnt/{SMB}/{second}", "EX").wait_for("has EX")
    assert not any(is_free(mount, name) for mount in (SMB, "nfs4") for name in (first, second))
    clients[0].run(f"flock -n /mnt/{SMB}/{first} true", check=False)
    clients[0].run(f"timeout 2 {LOCKER} /mnt/{SMB}/{second} / EX", check=False)
    assert [is_free(mount, first) for mount in (SMB, "nfs4")] == [True, True]
    assert [is_free(mount, second) for mount in (SMB, "nfs4")] == [False, False]
    holder.release()


def test_sqlite3_on_linuxs_smb_client_needs_locks_of_another_kind(clients):
    def create(options):
        return clients[0].run(
            f"sqlite3 {options} /mnt/{SMB}/db{next(serial)} 'create table t(b)'", check=False
        )

    assert "database is locked" in create("")
    assert create("-vfs unix-dotfile") == ""


def is_rewrite_kept(clients, source, options):
    """Whether a file always exists that one client writes after the other has removed it."""
    mount = f"mount{next(serial)}"
    for client in clients:
        server = source or f"{client.address}:{EXPORT}"
        client.run_as_root(
            f"mkdir /mnt/{mount}; mount -t nfs -o nosharecache,{options} {server} /mnt/{mount}"
        )
    kept = []
    for _ in range(3):
        folder = f"/mnt/{mount}/folder{next(serial)}"
        clients[1].run(f"mkdir {folder}; echo old >{folder}/file")
        writer = Program(clients[0], REWRITER, folder).wait_for("has read")
        clients[1].run(f"rm {folder}/file")
        writer.release()
        writer.wait_for("has written")
        kept.append(clients[1].run(f"ls {folder}; cat {folder}/file", check=False).split() == ["file", "new"])
    for client in clients:
        client.run_as_root(f"umount --lazy /mnt/{mount}")
    return all(kept)


@pytest.mark.parametrize(
    ("options", "is_kept"),
    [("vers=4.2", False), ("vers=4.2,lookupcache=none", True), ("vers=3", True)],
)
def test_by_nfs_4_2_a_client_writes_to_a_removed_file_unless_it_looks_names_up(clients, options, is_kept):
    assert is_rewrite_kept(clients, "", options) == is_kept


def test_an_existing_server_gets_the_setting_and_the_status_asks_for_its_restart(bed):
    def edit(script):
        bed.lab.shell("n0", f"sed -i '{script}' {CONFIGURATION}")

    def restart():
        bed.restart_daemon("n0")
        bed.wait_balanced()

    edit("s/Blocking_Locks = false/Blocking_Locks = true/")
    restart()
    assert "set 'Blocking_Locks = false'" in bed.ctl("config check", check=False)
    edit("s/ Blocking_Locks = true;//")
    wait_for_status(bed, "until NFS-Ganesha is restarted")
    assert "Blocking_Locks = false" in bed.lab.path("n0", CONFIGURATION).read_text()
    restart()
    wait_until(
        "the warning is gone",
        lambda: "waits for a lock" not in bed.ctl("status", check=False),
        timeout_s=TIMEOUT_S,
        pause_s=2,
    )


def test_waiters_do_not_get_the_locks_of_a_holder_whose_node_is_lost(bed, clients):
    bed.wait_no_grace()
    lost = bed.host_of(clients[0].address)
    pairs = [hold_and_wait(clients, "nfs4", waits_by) for waits_by in ("nfs3", "nfs4")]
    bed.lab.power_off(lost)
    wait_until(
        "the address has moved", lambda: bed.host_of(clients[0].address), timeout_s=TIMEOUT_S, pause_s=1
    )
    new_file(clients[0])  # This returns after the grace period.
    time.sleep(5)
    assert not any(waiter.has_said("has EX") for _holder, waiter in pairs)
    for holder, _waiter in pairs:
        holder.release()
    for _holder, waiter in pairs:
        waiter.wait_for("has EX", NEXT_TRY_S).release()


def test_a_lone_server_with_its_default_settings_opens_a_removed_file_too(bed, clients):
    """This takes a node out of the cluster, so it comes last."""
    host = next(each for each in bed.lab.nodes if bed.lab.power(each) == "on")
    bed.stop_daemon(host)
    bed.lab.path(host, "/tmp/lone.conf").write_text(LONE_SERVER)
    bed.lab.shell(host, "mkdir -m 777 /cluster/lone; ganesha.nfsd -f /tmp/lone.conf -L /tmp/lone.log")
    bed.lab.wait_for(host, "grep 'NFS SERVER INITIALIZED' /tmp/lone.log")
    assert not is_rewrite_kept(clients, f"{bed.lab.address(host)}:/lone", "vers=4.2")

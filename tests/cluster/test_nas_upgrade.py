# SPDX-License-Identifier: GPL-3.0-or-later
"""A NAS of an earlier release is upgraded, and goes back."""

from __future__ import annotations

import re
import shlex
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from itertools import product

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, EXPORT
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.iscsi import IscsiWriter
from ctdbpy.lab.clients.nfs import MOUNTS, NfsHost
from ctdbpy.lab.clients.nfs.lockers import Lockers
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import StackSpec, images
from ctdbpy.lab.stack.domain import CONTROLLER
from tests.cluster import nightly
from tests.cluster.export_rules import RULES, make_directory, who_can_do_what
from tests.cluster.handover import check
from tests.cluster.initiators import INITIATOR, Initiator, target_of
from tests.cluster.linux_lockers import LinuxLockers, ring
from tests.cluster.old_bed import OldBed
from tests.cluster.people import add_people, by_smb, nfs_rights, rights, wait_for_status
from tests.releases import LAST_RELEASE, RELEASE_0_3, RELEASE_0_4, ROOT, build_release

pytestmark = [pytest.mark.long, pytest.mark.timeout(2400)]

BY_HAND = r"""
net conf setparm plans 'invalid users' colleague
net conf setparm plans 'hosts allow' 10.78.0.0/24
net conf delparm team 'inherit permissions'
net conf setparm team 'create mask' 0770
net conf addshare own /cluster/team writeable=n
net conf setparm own 'vfs objects' fileid
"""
EXPORTS = {
    "/cluster/rules": shlex.join(RULES),
    "/cluster/plain": CLIENT_NETWORK,
    "/cluster/four": f"{CLIENT_NETWORK} --versions 4",
}
LIMIT_S = 180
#: Each node has one of each, by the command lines of both releases.
WATCHERS = (
    r"alerts\.watcher|job alerts",
    r"iscsi\.supervisor",
)
#: Prints the processes that clients depend on.
SERVERS = "cat /run/samba/smbd.pid /run/ganesha.pid /run/ctdb/nfs-clients.pid; pgrep -x tgtd || true"
RECEIVER = """
from http.server import BaseHTTPRequestHandler, HTTPServer
class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers["Content-Length"])), flush=True)
        self.send_response(204)
        self.end_headers()
HTTPServer(("127.0.0.1", 8080), Handler).serve_forever()
"""


def test_nobody_gains_or_loses_access_by_the_upgrade_of_0_3_or_by_going_back_to_0_5():
    with OldBed(RELEASE_0_3, 2, []) as bed:
        address = bed.addresses[0]
        add_lun = f"lun add {target_of(address)} --size 1M --address {address} --initiator {INITIATOR}"

        def disk(*requests):
            with closing(Initiator(bed.lab, address)) as initiator:
                assert initiator.ask("login").startswith("in")
                assert all(initiator.ask(each) == "done" for each in requests)
                identities = [initiator.ask("identity")]
                return identities + ([initiator.ask("identity")] if initiator.ask("lun 2") == "done" else [])

        def served():
            found = [rights(bed, each) for each in ("plans", "team", "own", "new")]
            return [*found, nfs_rights(bed, "/cluster/team"), disk("read 0 8 first")]

        def rights_by_rule():
            found = (who_can_do_what(bed.lab, shell, address, path, 3) for path in EXPORTS)
            return [word for each in found for _, words in each.values() for word in words.split()]

        def change_all(tree):
            before = served()
            for host in bed.lab.nodes:
                bed.change_release(host, tree)
                assert served() == before

        bed.ctl("share setup")
        add_people(bed)
        bed.ctl("share add plans /cluster/plans --write @sales --read @audit")
        bed.ctl("share add team /cluster/team --group sales --no-acls")
        bed.ctl(f"export add /cluster/team {CLIENT_NETWORK}")
        bed.ctl(f"{add_lun} /cluster/disks/one")
        bed.lab.shell("n0", BY_HAND)
        disk("write 0 8 first")
        wait_for_status(bed, "OK")
        assert served()[:5] == ["rw - r -", "rw rw - -", "r r - -", "- - - -", "rw rw - -"]
        assert "--option" not in bed.ctl("share add --help")

        before = served()
        bed.change_all_stopped(ROOT)
        assert served() == before
        assert "invalid users: colleague" in bed.ctl("dump")
        wait_for_status(bed, "OK")
        bed.ctl("share add new /cluster/new --option 'invalid users=outsider'")
        bed.ctl("share set plans --comment changed")
        bed.ctl(f"{add_lun} /cluster/disks/two")
        assert served()[:4] == ["rw - r -", "rw rw - -", "r r - -", "rw rw rw -"]

        assert len(set(disk())) == 2
        shell = partial(bed.lab.shell, "n0")
        for path, arguments in EXPORTS.items():
            make_directory(shell, path)
            bed.ctl(f"export add {path} {arguments}")
        bed.ctl(f"lun grow {target_of(address)} 1 2M --yes")
        bed.ctl("user add newer --no-password")
        before = rights_by_rule()
        assert {"r", "2000:2000"} <= set(before)
        change_all(build_release(LAST_RELEASE))
        assert rights_by_rule() == before
        bed.ctl("share set new --comment changed")
        assert rights(bed, "new") == "rw rw rw -"
        wait_for_status(bed, "OK")

        change_all(ROOT)
        assert rights_by_rule() == before and "newer" in bed.ctl("dump")


def connect(bed, address, share, user):
    with bed.lab.network("c0"):
        return closing(smb.SmbConnection(address, share, user, PASSWORD))


@contextmanager
def writers(bed):
    """SMB clients at all addresses and an initiator write, and lose no write. Yields `new_errors`."""
    errors, stopping = [], threading.Event()
    records = {address: [] for address in bed.addresses}
    initiator = IscsiWriter(bed, 0.5, errors.append)

    def write(address):
        while not stopping.wait(0.5):
            try:
                with connect(bed, address, bed.share, bed.user) as client:
                    file = client.call(smb.create(address, smb.READ_AND_WRITE, smb.OPEN_IF)).handle
                    while not stopping.wait(0.5):
                        record = f"{len(records[address]):7}\n"
                        client.call(smb.write(file, 8 * int(record), record.encode(), through=True))
                        records[address].append(record)
            except (OSError, smb.SmbError) as error:
                errors.append(f"{address}: {error}")

    def new_errors():
        """Wait until each client has written again. Return the errors since the last call."""
        counts = [(each, len(each)) for each in (*records.values(), initiator.progress)]
        wait_until("all clients write", lambda: all(len(e) > old + 1 for e, old in counts), timeout_s=LIMIT_S)
        return [errors.pop() for _ in range(len(errors))]

    with ThreadPoolExecutor() as pool:
        clients = [pool.submit(initiator.run, stopping), *(pool.submit(write, each) for each in records)]
        try:
            yield new_errors
        finally:
            stopping.set()
    for each in clients:
        each.result()
    for address, written in records.items():
        assert bed.lab.shell("n0", f"cat /cluster/{bed.share}/{address}").startswith("".join(written))
    acknowledged, found = initiator.read_back()
    assert found == acknowledged


def check_changes(bed, host, name):
    """A new user, share and export work at all addresses."""
    bed.lab.shell(host, f"echo {PASSWORD} | ctdbctl user add {name} --password-file -")
    bed.ctl(f"share add for-{name} /cluster/{name} --write {name}", host)
    bed.ctl(f"export add /cluster/nfs-{name} {CLIENT_NETWORK}", host)
    with NfsHost(bed.lab) as nfs_host:
        for address in bed.addresses:
            with connect(bed, address, f"for-{name}", name) as client:
                client.call(smb.create(address, smb.READ_AND_WRITE, smb.OPEN_IF))
            MOUNTS[3](nfs_host, address, f"/cluster/nfs-{name}").unmount()


def check_processes(bed, host, *, has_agent, is_restarted):
    """Each watcher runs once. Those of the other release may stay until the daemon is restarted."""
    wanted = dict.fromkeys(WATCHERS, 1) | {r"-m ctdbpy\.agent": int(has_agent)}
    if has_agent:
        wanted["job watch-mounts"] = 1
    else:
        wanted |= {"exit_watch": 2, "samba watch-mounts": 1, "nfs watch-mounts": 1}
    if is_restarted:
        wanted[r"exit_watch|alerts\.watcher|(nfs|samba) watch-mounts" if has_agent else "ctdbpy job"] = 0
        wanted["statd handover"] = 2  # The second one restarts the first.

    def are_right():
        lines = bed.lab.shell(host, "ps -eww -o pid,args").splitlines()
        if not is_restarted:
            # A new watcher stands by, at the lock of the old one.
            waiting = re.findall(r"-> FLOCK +\w+ +WRITE (\d+)", bed.lab.shell(host, "cat /proc/locks"))
            lines = [line for line in lines if line.split()[0] not in waiting]
        found = {pattern: sum(bool(re.search(pattern, line)) for line in lines) for pattern in wanted}
        print(host, dict(found.items() - wanted.items()))
        return found == wanted

    wait_until(f"{host} has the right processes", are_right, timeout_s=60, pause_s=2)


@pytest.mark.parametrize(
    "release", [pytest.param(LAST_RELEASE, marks=pytest.mark.release(large=True)), RELEASE_0_4]
)
def test_a_release_is_upgraded_and_goes_back_while_clients_work(release, tmp_path):
    with OldBed(release, 2, logs=tmp_path) as bed:
        lab = bed.lab
        for host in lab.nodes:
            lab.spawn(host, [sys.executable, "-c", RECEIVER], lab.path(host, "/var/log/alerts"))
        lab.shell("n0", "echo json://127.0.0.1:8080/ | ctdbctl alert add hook --url-file -")
        lab.shell("n0", f"echo {PASSWORD} | ctdbctl user add first --password-file -")

        with Lockers(bed, interval_s=1) as lockers, writers(bed) as new_errors:
            for number, (tree, host) in enumerate(product((ROOT, bed.old), lab.nodes)):
                print(f"{host} gets the files of {tree} under its running daemon")
                has_agent = tree == ROOT or release != RELEASE_0_4
                new_errors()
                servers = lab.shell(host, SERVERS)
                bed.use(host, tree)
                wait_for_status(bed, "OK")
                check_changes(bed, "n0", f"step{number}")
                check_processes(bed, host, has_agent=has_agent, is_restarted=False)
                assert lab.shell(host, SERVERS) == servers
                assert not new_errors()
                check(lockers)

                print(f"{host} restarts its daemon")
                bed.change_release(host)
                check(lockers)
                if host == "n0":
                    check_changes(bed, "n1", f"mixed{number}")
                check_processes(bed, host, has_agent=has_agent, is_restarted=True)
                # The share begins to write through with the last node's upgrade, and goes on after that.
                wanted = "Yes" if number else "No"
                asked = f"testparm -s --section-name {bed.share} --parameter-name 'sync always'"
                lab.wait_for(host, f"{asked} 2>/dev/null | grep -x {wanted}", timeout_s=LIMIT_S)
            new_errors()

        wait_for_status(bed, "OK")
        bed.ctl("alert test hook")
        with connect(bed, bed.addresses[0], bed.share, "first"):
            pass
        assert not [host for host in lab.nodes if "Traceback" in bed.cluster.log(host).read_text()]


def test_a_domain_member_gets_sids_with_its_last_node_and_loses_them_with_the_first_that_goes_back(tmp_path):
    with OldBed(LAST_RELEASE, StackSpec(2, images.default_samba(), domain=True), logs=tmp_path) as bed:
        lab = bed.lab
        accounts = (f"user add hans {PASSWORD}", "group add interns", "group addmembers interns hans")
        lab.shell(CONTROLLER, "\n".join(f"samba-tool {each}" for each in accounts))
        lab.shell("n0", "mkdir -m 777 /cluster/staff; install -m 666 /etc/passwd /cluster/staff/file")
        lists = r"--allow '@LAB\domain users' --option 'invalid users=@LAB\interns'"
        bed.ctl(f"share add staff /cluster/staff {lists}")

        with Lockers(bed, interval_s=1) as lockers, writers(bed) as new_errors:
            for number, (tree, host) in enumerate(product((ROOT, bed.old), lab.nodes)):
                print(f"{host} changes to {tree}")
                bed.change_release(host, tree)
                new_errors()
                check(lockers)
                has_sids = "net conf getparm staff 'invalid users' | grep S-1-5-21"
                lab.wait_for("n0", has_sids if number == 1 else f"! {has_sids}", timeout_s=LIMIT_S)
                if number == 1:
                    lab.shell(CONTROLLER, "samba-tool group rename interns --samaccountname=trainees")
                    lab.shell("n0", "net cache flush")
                    lab.wait_for("n0", "ctdbctl dump | grep trainees", timeout_s=400)
                for address in bed.addresses:
                    found = [by_smb(bed, address, "staff", user, "file") for user in (bed.user, r"LAB\hans")]
                    assert found == ["rw", "-"]
                wait_for_status(bed, "OK")


def test_linux_clients_keep_their_nfs_locks_through_the_upgrade_and_the_way_back():
    """On the lab's shared directory, a rival by NFSv4 gets an I/O error in place of a denial."""
    with (
        OldBed(LAST_RELEASE, 2) as bed,
        writers(bed) as new_errors,
        closing(LinuxLockers(bed.lab, EXPORT, ring(bed.addresses), contested=("3",))) as lockers,
    ):
        lockers.boot()
        with lockers.holding():
            for tree, host in product((ROOT, bed.old), bed.lab.nodes):
                bed.change_release(host, tree)
                lockers.check()
                new_errors()


def test_nightly_backups_and_a_drain_without_a_reason_work_beside_release_0_4():
    with OldBed(RELEASE_0_4, 2, []) as bed:
        bed.change_release("n0", ROOT)
        nightly.prepare(bed)
        bed.ctl(f"config set CTDB_BACKUP_DIR {nightly.DIRECTORY} --yes")
        wait_until("there is a backup", lambda: nightly.backups(bed), timeout_s=LIMIT_S, pause_s=1)
        (name,) = nightly.backups(bed)
        assert "partial" not in name
        assert "2 nodes, with secrets" in nightly.check_backup(bed, name)

        # The older node starts with the option in its file, and with the record of the drain.
        bed.ctl("node drain n1 --yes")
        bed.restart_daemon("n1")
        bed.lab.wait_for("n1", "ctdb nodestatus | grep STOPPED")
        bed.lab.wait_for("n0", "ctdbctl node resume n1")
        bed.wait_balanced()

        bed.change_release("n0", bed.old)
        assert "'CTDB_BACKUP_DIR' has no effect" in bed.ctl("config check --local", check=False)
        assert "2 nodes, with secrets" in nightly.check_backup(bed, name)

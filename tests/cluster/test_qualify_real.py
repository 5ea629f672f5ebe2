# SPDX-License-Identifier: GPL-3.0-or-later
"""Verdicts of `ctdbctl qualify` about real cluster file systems, from Debian's packages.

`./dev test cluster -k qualify_real --long` installs them first.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ctdbpy.admin.qualify.report import CheckOutcome, QualifyVerdict, Report
from ctdbpy.admin.qualify.run import PREFIX
from ctdbpy.admin.qualify.uses import Use
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.logins import allow_logins
from ctdbpy.lab.services import Cluster, Samba
from ctdbpy.lab.stack import Stack, StackSpec, images
from ctdbpy.lab.stack.storage import GLUSTER_COHERENT, GLUSTER_MOUNT, CephFs
from tests.cluster.file_systems import (
    PLACE,
    mount_gluster,
    mount_ocfs2,
    set_gluster,
    shell,
    start_gluster,
    start_moosefs,
)
from tests.cluster.guest import Guest
from tests.cluster.qualification import look
from tests.cluster.sambas import NEWEST, OLDEST
from tests.interop.stand import LOGIN, Stand

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

#: A quick run on three nodes takes no longer than this.
QUICK_S = 60.0
FULL_S = 900.0
#: FUSE has no leases and no notification between its clients.
FUSE_LACKS = {"hints.leases", "hints.notify"}
#: With the page cache, MooseFS loses one of some thousand additions on a busy machine.
MOOSEFS_MOUNT = "mfscachemode=DIRECT,mfsdirentrycacheto=0"
_SUITES = ("smb2.lock", "smb2.oplock")
#: These suites connect to one address. Each connection to this one goes to the next node, so that the two
#: clients of a test meet through the cluster.
_ANY_NODE = "10.78.0.240"
_IN_TURN = """
nft add table ip turns
nft 'add chain ip turns out {{ type nat hook output priority -100; }}'
nft 'add rule ip turns out ip daddr {address} tcp dport 445 dnat to numgen inc mod 3 map {{ {targets} }}'
"""


def names(report: Report, outcome: CheckOutcome) -> set[str]:
    """The tests with this outcome, without those of nodes and network."""
    found = {each.name: each.text for each in report.with_outcome(outcome)}
    print(f"after {report.seconds} s:", outcome, found)
    return {name for name in found if not name.startswith(("nodes.", "network."))}


def test_a_node_that_loses_its_power_ends_the_run_with_a_verdict(tmp_path: Path) -> None:
    with Lab(nodes=3, clients=0) as lab:
        allow_logins(lab, tmp_path)
        nodes = "".join(f"{lab.address(host, 'private')}\n" for host in lab.nodes)
        lab.path("n0", "/etc/ctdb/nodes").write_text(nodes)
        log = tmp_path / "log"
        running = lab.spawn("n0", ["ctdbctl", "qualify", "/cluster", "--progress"], log)
        wait_until("a test has begun", lambda: "competing" in log.read_text(), timeout_s=60)
        lab.power_off("n2")
        assert running.wait(timeout_s=60) == 4, log.read_text()
        assert "node 2 was lost during" in log.read_text()
        assert [*lab.path("n0", "/cluster").glob(f"{PREFIX}*")] == []


@pytest.mark.release(alone=True)
def test_glusterfs_is_refused_until_it_is_coherent() -> None:
    with Lab(nodes=3, clients=0) as lab:
        start_gluster(lab)
        report = look(lab)
        assert report.verdict is QualifyVerdict.NOT_QUALIFIED
        # Renaming and the creator's node fail in some runs only.
        assert names(report, CheckOutcome.FAILED) - {"names.rename", "data.created"} == {
            "data.counter",
            "data.turns",
            "data.closed",
            "data.synced",
        }
        assert all(
            "direct-io-mode=enable" in each.repair for each in report.with_outcome(CheckOutcome.FAILED)
        )
        set_gluster(
            lab, {name: value for name, value in GLUSTER_COHERENT.items() if "invalidation" not in name}
        )
        mount_gluster(lab, options=GLUSTER_MOUNT.replace(",auto-invalidation=yes", ""))
        assert names(look(lab, only=("data.turns", "data.created")), CheckOutcome.FAILED) == {"data.created"}
        set_gluster(lab, GLUSTER_COHERENT)
        mount_gluster(lab, options=GLUSTER_MOUNT)
        report = look(lab)
        assert names(report, CheckOutcome.FAILED) == set()
        assert names(report, CheckOutcome.LIMITED) == {"data.mapped", *FUSE_LACKS}
        assert report.verdict is QualifyVerdict.QUALIFIED
        assert report.seconds < QUICK_S


def test_ceph_fuse_loses_appended_lines_and_keeps_the_locks_of_a_lost_node():
    image = images.prepare("4.25", "ctdbpy", CephFs.packages)
    with Lab(nodes=3, clients=0, servers=CephFs.servers, image=str(image), cluster=CephFs.cluster) as lab:
        storage = CephFs(lab)
        storage.create()
        for host in lab.nodes:
            storage.mount(host)
        report = look(lab, "/cluster", cut_off=2, cut_off_s=90)
        assert names(report, CheckOutcome.FAILED) == {"data.append"}
        assert [use for use in Use if report.verdict_for(use).failed] == [Use.PROGRAMS]
        assert names(report, CheckOutcome.LIMITED) == {
            "data.mapped",
            "locks.silent",
            *FUSE_LACKS,
        }
        assert "'storage driver' to 'cephfs'" in report.results[-1].repair


@pytest.mark.parametrize("samba", [OLDEST, NEWEST])
def test_ceph_fuse_with_the_page_cache_is_caught_and_the_manuals_option_repairs_it(samba):
    with Stack(StackSpec(2, samba, "cephfs"), "ctdbpy", clients=0) as stack:
        lab = stack.lab
        for host in lab.nodes:
            lab.shell(host, "mkdir /cached; ceph-fuse /cached")
        said = " ".join(lab.shell("n0", "ctdbctl config check 2>&1 || true").split())
        assert re.findall("uses the page cache at '(.*?)'", said) == ["/cached"]
        only = ("data.counter", "data.turns", "data.synced")
        report = look(lab, "/cached", only=only)
        assert "data.turns" in names(report, CheckOutcome.FAILED)
        assert all(
            "fuse_disable_pagecache" in each.repair for each in report.with_outcome(CheckOutcome.FAILED)
        )
        assert names(look(lab, "/cluster", only=only), CheckOutcome.PASSED) >= set(only)


def test_moosefs_passes() -> None:
    with Lab(nodes=3, clients=0) as lab:
        start_moosefs(lab, options=MOOSEFS_MOUNT)
        report = look(lab, cut_off=2)
        assert names(report, CheckOutcome.FAILED) == set()
        assert names(report, CheckOutcome.LIMITED) <= {
            "data.grown",
            "data.mapped",
            "locks.silent",
            *FUSE_LACKS,
        }
        assert report.verdict is QualifyVerdict.QUALIFIED


def test_a_full_run_before_the_first_start_and_a_gentle_one_beside_the_daemons(tmp_path: Path) -> None:
    with Lab(nodes=3, clients=0) as lab:

        def ctdbctl(host: str, words: str) -> str:
            done = lab.run(host, ["ctdbctl", *words.split()], timeout_s=FULL_S, check=False)
            print(done.stdout, done.stderr)
            assert done.returncode == 0
            return done.stdout

        allow_logins(lab, tmp_path)
        start_moosefs(lab, options=MOOSEFS_MOUNT)
        cluster = Cluster(lab, "ctdbpy", patient=True)
        cluster.configure()
        assert "qualified (full test of 3 nodes" in ctdbctl("n0", f"qualify {PLACE} --full --html /tmp/page")
        assert "jitter, ms" in lab.path("n0", "/tmp/page").read_text()
        cluster.up()
        begins = {host: len(cluster.log(host).read_text()) for host in lab.nodes}
        # A shell completes the name of a directory with a slash.
        compared = ctdbctl("n1", f"qualify {PLACE}/ --gentle --compare")
        assert "(full test" in compared and "(gentle test" in compared
        for host, begin in begins.items():
            assert "suspended" not in cluster.log(host).read_text()[begin:]
        status = ctdbctl("n2", "status")
        assert "was qualified on" in status and "since then" not in status
        assert shell(lab, "n2", f"ls -A {PLACE}") == ""


def test_samba_with_the_advice_gives_the_verdicts_of_a_local_file_system() -> None:
    stand = Stand("ctdbpy", nodes=3)
    stand.begin()
    try:
        lab = stand.lab
        stand.cluster.wait_healthy()
        shell(lab, "n0", "mkdir -m 1777 /cluster/share /cluster/local")
        start_moosefs(lab, place="/cluster/share", options=MOOSEFS_MOUNT)
        shell(lab, "n0", "chmod 1777 /cluster/share")
        advice = look(lab, "/cluster/share").advice
        assert advice["fileid:algorithm"]
        stand.samba = Samba(lab, options=advice)
        stand.serve()
        for name, path in {"local": "/cluster/local", "tested": "/cluster/share/tested"}.items():
            shell(lab, "n0", f"mkdir -p -m 1777 {path}; net conf addshare {name} {path} writeable=y")
        targets = ", ".join(f"{number} : {lab.address(node)}" for number, node in enumerate(lab.nodes))
        shell(lab, "c0", _IN_TURN.format(address=_ANY_NODE, targets=targets))
        differences = []
        for suite in _SUITES:
            # Most of a suite is waiting for time limits, so both can run at the same time.
            with ThreadPoolExecutor() as pool:
                local = pool.submit(_verdicts, lab, lab.address("n0"), "local", suite)
                tested = pool.submit(_verdicts, lab, _ANY_NODE, "tested", suite)
            print(suite, Counter(local.result().values()), Counter(tested.result().values()))
            assert Counter(local.result().values())["success"] >= 20
            differences += sorted(tested.result().items() ^ local.result().items())
        assert differences == []
    finally:
        stand.end()


def _verdicts(lab: Lab, address: str, share: str, suite: str) -> dict[str, str]:
    argv = ["smbtorture", f"//{address}/{share}", "-U", LOGIN, suite]
    said = lab.run("c0", argv, timeout_s=600, check=False).stdout
    print(share, *re.findall(r"^(?:failure|error): .*\n.*", said, re.MULTILINE), sep="\n")
    return {
        test: verdict
        for verdict, test in re.findall(r"^(success|failure|error|skip): (\S+)", said, re.MULTILINE)
    }


def test_ocfs2_is_refused_for_local_locks(tmp_path: Path) -> None:
    with Lab(nodes=3, clients=0) as lab:
        allow_logins(lab, tmp_path)
        addresses = [f"10.78.0.{11 + number}" for number in range(3)]
        with lab.path("n0", "/cluster/disk").open("wb") as disk:
            disk.truncate(2 << 30)
        with ThreadPoolExecutor() as pool:
            guests = [
                pool.submit(Guest, lab, host, address, disk="/cluster/disk")
                for host, address in zip(lab.nodes, addresses, strict=True)
            ]
        machines = [guest.result() for guest in guests]
        try:
            mount_ocfs2(machines)
            nodes = "".join(f"{address}\n" for address in addresses)
            argv = f"ctdbctl qualify {PLACE} -f /tmp/nodes --tests places.same,locks.exclusive --json"
            machines[0].run(f"echo '{nodes}' >/tmp/nodes", timeout_s=60)
            said = machines[0].run(f"PATH=$PATH:/etc/lab/bin {argv}", timeout_s=600, check=False)
        finally:
            for machine in machines:
                machine.close()
        print(said)
        same, locks = json.loads(said[said.index("{") :])["results"]
        assert same["outcome"] == "passed"
        assert locks["outcome"] == "failed" and "locks count on one node only" in locks["text"]
        assert "O2CB_STACK=pcmk" in locks["repair"]

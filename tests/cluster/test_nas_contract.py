# SPDX-License-Identifier: GPL-3.0-or-later
"""Real servers behave as the simulator's models do, and a share that breaks Samba can be taken back."""

from __future__ import annotations

import sys
from contextlib import closing

import pytest

from ctdbpy.admin.nas.file import format_value
from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.servers.smb.smb_conf import MANAGED, SambaConfiguration
from tests.cluster.initiators import Initiator
from tests.cluster.old_bed import OldBed
from tests.cluster.people import wait_for_status
from tests.cluster.smb_sessions import put, run
from tests.releases import RELEASE_0_4, ROOT
from tests.simulation.nas import checkers, contract
from tests.simulation.nas.models import CHARSET

pytestmark = pytest.mark.timeout(900)

LIMIT_S = 180


def set_old_charset(bed):
    """Give smb.conf the charset of an old server."""
    for host in bed.lab.nodes:
        file = bed.lab.path(host, "/etc/samba/smb.conf")
        file.write_text(file.read_text().replace("[global]\n", f"[global]\nunix charset = {CHARSET}\n", 1))


class Servers:
    """The real side of the contract."""

    def __init__(self, bed):
        self._bed = bed
        self._lab = bed.lab

    def put(self, value):
        text = f"{value.KIND}s:\n  - " + "\n    ".join(format_value(value))
        self._lab.path("n0", "/tmp/nas.yaml").write_text(f"{text}\n")
        done = run(self._bed, "n0", "ctdbctl", "apply", "/tmp/nas.yaml")
        said = done.stdout + done.stderr
        print(said)
        assert "the change is committed, but" not in said
        if value == contract.UNLOADABLE:
            assert f"{value} is refused" in said and "Samba cannot load its configuration" in said
        return done.returncode == 0

    def remove(self, value):
        if value.KIND == "target":
            for lun in value.luns:
                self._bed.ctl(f"lun remove {value.name} {lun.number} --yes", "n1")
        else:
            self._bed.ctl(f"{value.KIND} remove {value.identity} --yes", "n1")

    def served(self):
        targets = self._targets()
        for host in self._lab.nodes:
            files = (self._lab.shell(host, f"getent {name}") for name in ("passwd", "group"))
            yield self._shares(host) | self._exports(host) | targets | checkers.of_accounts(*files)

    def _shares(self, host):
        sections = SambaConfiguration.parse(self._lab.shell(host, "testparm -s 2>/dev/null")).sections
        managed = {name: section for name, section in sections.items() if MANAGED in section}
        # smbd asks for a password only at a share that it has.
        argv = ["smbclient", "-s", "/dev/null", "-U%", f"//{self._lab.address(host)}/docs", "-c", "quit"]
        assert ("ACCESS_DENIED" in run(self._bed, "c0", *argv).stdout) == ("docs" in managed)
        return {f"share/{name}": checkers.of_section(section) for name, section in managed.items()}

    def _exports(self, host):
        listed = run(self._bed, "c0", "showmount", "--no-headers", "-e", self._lab.address(host)).stdout
        found = {}
        for path, clients in map(str.split, listed.splitlines()):
            found[f"export/{path}"] = [each for each in clients.split(",") if not each.startswith("127.")]
        return found

    def _targets(self):
        if not self._lab.path("n0", "/cluster/disks").exists():
            return {}
        with closing(Initiator(self._lab, contract.DISKS.address)) as initiator:
            if not initiator.ask("login").startswith("in"):
                return {}
            return {
                contract.DISKS.key: [number for number in (1, 2) if initiator.ask(f"lun {number}") == "done"]
            }


@pytest.fixture(scope="class")
def servers():
    with Bed(2, []) as bed:
        set_old_charset(bed)
        yield Servers(bed)


class TestContract:
    @pytest.mark.parametrize("case", contract.CASES)
    def test_the_real_servers_keep_the_contract(self, servers, case):
        contract.check(servers, case)


@pytest.fixture
def broken():
    """A node of release 0.4, which has written a share that stops all others, and cannot take it back."""
    with OldBed(RELEASE_0_4, 1, []) as bed:
        set_old_charset(bed)
        bed.ctl("share add docs /cluster/docs")
        bed.add_users("anna")
        assert put(bed, "n0", "docs", "anna") == "written"
        command = "ctdbctl share add Verträge /cluster/legal"
        bed.lab.shell("n0", f"{command} & while testparm -s >/dev/null 2>&1; do sleep 0.5; done; kill $!")
        wait_for_status(bed, "", "ERROR")
        assert put(bed, "n0", "docs", "anna") != "written"
        yield bed


@pytest.mark.long
def test_an_upgrade_takes_back_the_share_that_has_broken_samba(broken):
    broken.use("n0", ROOT)
    broken.restart_daemon("n0")
    broken.wait_balanced()
    assert put(broken, "n0", "docs", "anna") == "written"
    assert "Verträge" not in broken.ctl("dump") and "Verträge" in broken.ctl("events")
    refusal = broken.refusal("share add Verträge /cluster/legal")
    assert "cannot add 'Verträge': node 0 (n0): Samba cannot load its configuration" in refusal
    wait_for_status(broken, "OK")


@pytest.mark.long
def test_the_way_back_leaves_out_the_share_that_has_broken_samba(broken):
    # Only the command is of this release. The node's own files would take the share back by themselves.
    broken.lab.shell("n0", f"mkdir /tmp/new; mount --bind {ROOT} /tmp/new")
    ctdbctl = ["env", "PYTHONPATH=/tmp/new", sys.executable, "-P", "-m", "ctdbpy.cli"]
    done = run(broken, "n0", *ctdbctl, "serve", "--undo", "--yes")
    assert done.returncode == 0 and "the share 'Verträge' is left out" in done.stdout + done.stderr, done
    wait_until(
        "anna writes", lambda: put(broken, "n0", "docs", "anna") == "written", timeout_s=LIMIT_S, pause_s=1
    )

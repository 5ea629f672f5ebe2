# SPDX-License-Identifier: GPL-3.0-or-later
"""Real servers behave as the simulator's models do, and a share that breaks Samba can be taken back."""

from __future__ import annotations

import sys
from contextlib import closing

import pytest

from ctdbpy.admin.nas.file import format_value
from ctdbpy.lab import Lab, wait_until
from ctdbpy.services.smb.smb_conf import MANAGED, SambaConfiguration
from tests.cluster.empty_nas import ADDRESSES, LIMIT_S, SMB_CONF, Nas, prepare_ganesha
from tests.cluster.initiators import Initiator
from tests.releases import RELEASE_0_4, ROOT, build_release
from tests.simulation.nas import checkers, contract
from tests.simulation.nas.models import CHARSET

pytestmark = pytest.mark.timeout(900)


class OldCharsetNas(Nas):
    """Its smb.conf has the charset of an old server."""

    def __init__(self, lab, *scripts, **options):
        super().__init__(lab, *scripts, **options)
        for host in lab.nodes:
            file = lab.path(host, SMB_CONF)
            file.write_text(
                file.read_text().replace("[global]\n", f"[global]\nunix charset = {CHARSET}\n", 1)
            )


class Servers:
    """The real side of the contract."""

    def __init__(self, nas):
        self._nas = nas
        self._lab = nas.lab

    def put(self, value):
        text = f"{value.KIND}s:\n  - " + "\n    ".join(format_value(value))
        self._lab.path("n0", "/tmp/nas.yaml").write_text(f"{text}\n")
        done = self._nas.run("n0", "ctdbctl", "apply", "/tmp/nas.yaml")
        said = done.stdout + done.stderr
        print(said)
        assert "the change is committed, but" not in said
        if value == contract.UNLOADABLE:
            assert f"{value} is refused" in said and "Samba cannot load its configuration" in said
        return done.returncode == 0

    def remove(self, value):
        if value.KIND == "target":
            for lun in value.luns:
                self._nas.ctl(f"lun remove {value.name} {lun.number} --yes", "n1")
        else:
            self._nas.ctl(f"{value.KIND} remove {value.identity} --yes", "n1")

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
        assert ("ACCESS_DENIED" in self._nas.run("c0", *argv).stdout) == ("docs" in managed)
        return {f"share/{name}": checkers.of_section(section) for name, section in managed.items()}

    def _exports(self, host):
        listed = self._nas.run("c0", "showmount", "--no-headers", "-e", self._lab.address(host)).stdout
        found = {}
        for path, clients in map(str.split, listed.splitlines()):
            if path != "/cluster/old":
                found[f"export/{path}"] = [each for each in clients.split(",") if not each.startswith("127.")]
        return found

    def _targets(self):
        if not self._lab.path("n0", "/cluster/disks").exists():
            return {}
        with closing(Initiator(self._lab, ADDRESSES[0])) as initiator:
            if not initiator.ask("login").startswith("in"):
                return {}
            return {
                contract.DISKS.key: [number for number in (1, 2) if initiator.ask(f"lun {number}") == "done"]
            }


@pytest.fixture(scope="class")
def servers():
    with Lab(nodes=2, clients=1) as lab:
        nas = OldCharsetNas(lab, "50.samba", "60.nfs", "70.iscsi", CTDB_NFS_SERVER="ganesha")
        prepare_ganesha(lab)
        yield Servers(nas)


class TestContract:
    @pytest.mark.parametrize("case", contract.CASES)
    def test_the_real_servers_keep_the_contract(self, servers, case):
        contract.check(servers, case)


def change_release(nas, tree):
    """Restart the only node with the package and the event scripts of a tree."""
    nas.cluster.stop("n0")
    nas.cluster.install("n0", str(tree))
    for name in ("events/legacy/00.ctdb.script", "events/legacy/50.samba.script", "functions"):
        source = tree / "eventscripts" / name.rpartition("/")[2]
        nas.lab.path("n0", f"/etc/ctdb/{name}").write_bytes(source.read_bytes())
    nas.lab.shell("n0", f"echo PYTHONPATH={tree} >>/etc/ctdb/script.options")
    nas.cluster.start("n0")


@pytest.fixture
def broken():
    """A node of release 0.4, which has written a share that stops all others, and cannot take it back."""
    old = build_release(RELEASE_0_4)
    with Lab(nodes=1, clients=1) as lab:
        nas = OldCharsetNas(lab, "50.samba")
        lab.shell("n0", "mkdir -p /var/lib/samba/printers")
        nas.ctl("share add docs /cluster/docs")
        nas.add_users("anna")
        change_release(nas, old)
        nas.cluster.wait_healthy()
        assert nas.put("n0", "docs", "anna") == "written"
        command = f"env PYTHONPATH={old} {sys.executable} -P -m ctdbpy.cli share add Verträge /cluster/legal"
        script = f"{command} & while testparm -s >/dev/null 2>&1; do sleep 0.5; done; kill $!"
        assert nas.run("n0", "sh", "-c", script).returncode == 0
        nas.wait_for_status("ERROR")
        assert nas.put("n0", "docs", "anna") != "written"
        yield nas


@pytest.mark.release
def test_an_upgrade_takes_back_the_share_that_has_broken_samba(broken):
    change_release(broken, ROOT)
    broken.cluster.wait_healthy()
    assert broken.put("n0", "docs", "anna") == "written"
    assert "Verträge" not in broken.ctl("dump") and "Verträge" in broken.ctl("events")
    refusal = broken.refusal("share add Verträge /cluster/legal")
    assert "cannot add 'Verträge': node 0: Samba cannot load its configuration" in refusal
    broken.wait_for_status("OK")


@pytest.mark.release
def test_the_way_back_leaves_out_the_share_that_has_broken_samba(broken):
    done = broken.run("n0", "ctdbctl", "serve", "--undo", "--yes")
    assert done.returncode == 0 and "the share 'Verträge' is left out" in done.stdout + done.stderr, done
    wait_until(
        "anna writes", lambda: broken.put("n0", "docs", "anna") == "written", timeout_s=LIMIT_S, pause_s=1
    )

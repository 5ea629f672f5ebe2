# SPDX-License-Identifier: GPL-3.0-or-later
"""With a real Ceph: the lock program for RADOS, and a cluster as its smb module runs one with sambacc."""

from __future__ import annotations

import json
import re
import shlex
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.lab import HostProcess
from tests.cluster.deployments import ROOT, SAMBA_CONTAINER, install
from tests.cluster.file_systems import shell

pytestmark = pytest.mark.long

LIMIT_S: Final = 40.0
DEBIANS: Final = "/usr/libexec/ctdb/ctdb_mutex_ceph_rados_helper"
OURS: Final = f"{ROOT}/eventscripts/helpers/ctdb_mutex_ceph_rados_helper"
ENVIRONMENT: Final = {
    # The distribution's Python has the module for RADOS.
    "CTDBPY_PYTHON": "/usr/bin/python3",
    "PYTHONPATH": str(ROOT),
    "SAMBACC_CONFIG": "/etc/sambacc.json",
    "SAMBA_CONTAINER_ID": "nas",
    "SAMBACC_CEPH_ID": "name=client.admin",
    "SAMBACC_CTDB": "ctdb-is-experimental",
    "SAMBA_SPECIFICS": "daemon_cli_debug_output,ctdb_leader_admin_command,ctdb_rados_mutex_skip_reg",
}
#: Ceph's smb module keeps the list of nodes and the lock in RADOS.
SAMBACC: Final = {
    "samba-container-config": "v0",
    "configs": {"nas": {"instance_name": "NAS", "instance_features": ["ctdb"]}},
    "ctdb": {
        "recovery_lock": "!/etc/samba-container ctdb-rados-mutex rados://smb/nas/cluster.meta.lock",
        "cluster_meta_uri": "rados://smb/nas/cluster.meta.json",
        "nodes_cmd": "/etc/samba-container ctdb-list-nodes",
    },
}


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Three nodes. The client's host runs Ceph: a monitor, and a disk in memory with the pool `smb`."""
    with Lab(nodes=3, clients=1) as lab:
        fsid, disk, address = uuid.uuid4(), uuid.uuid4(), lab.address("c0", "public")
        settings = {
            "fsid": fsid,
            "mon host": f"v2:{address}:3300",
            **{f"auth {each} required": "none" for each in ("cluster", "service", "client")},
            "mon data": "/tmp/mon",
            "osd data": "/tmp/osd",
            "run dir": "/tmp",
            "log file": "/tmp/$name.log",
            "osd objectstore": "memstore",
            "osd pool default size": 1,
            "osd crush chooseleaf type": 0,
        }
        lines = "".join(f"{name} = {value}\n" for name, value in settings.items())
        for host in (*lab.nodes, "c0"):
            lab.path(host, "/etc/ceph").mkdir(exist_ok=True)
            lab.path(host, "/etc/ceph/ceph.conf").write_text(f"[global]\n{lines}")
        steps = (
            "mkdir /tmp/mon /tmp/osd",
            f"monmaptool --create --fsid {fsid} --addv a '[v2:{address}:3300]' /tmp/map",
            "ceph-mon -i a --mkfs --monmap /tmp/map",
            "ceph-mon -i a",
            f"timeout {LIMIT_S} ceph osd new {disk}",
            f"ceph-osd -i 0 --mkfs --osd-uuid {disk}",
            "ceph-osd -i 0",
            "ceph osd pool create smb 1",
            f"timeout {LIMIT_S} rados -p smb create ready",
        )
        shell(lab, "c0", "\n".join(steps))
        yield lab


@contextmanager
def locker(lab: Lab, host: str, program: str, words: str) -> Iterator[tuple[HostProcess, str]]:
    """Start a lock program. Returns its parent, which ends with it, and its first answer."""
    out = lab.path(host, f"/tmp/{uuid.uuid4()}")
    line = f"{program} ceph client.admin {words} 2>>/tmp/errors & echo $! >/tmp/pid; wait"
    parent = lab.spawn(host, ["sh", "-c", line], out, env=ENVIRONMENT)
    wait_until("the lock program answers", out.read_text, timeout_s=LIMIT_S)
    yield parent, out.read_text()
    shell(lab, host, "kill $(cat /tmp/pid) || true")
    parent.wait(timeout_s=LIMIT_S)


def answer(lab: Lab, program: str, words: str) -> str:
    """The answer of a lock program on another host."""
    with locker(lab, "n1", program, words) as (_parent, said):
        return said


@pytest.mark.parametrize(("first", "second"), [(OURS, DEBIANS), (DEBIANS, OURS)], ids=["ours", "debians"])
def test_lock_programs_keep_each_other_out(lab: Lab, first: str, second: str) -> None:
    with locker(lab, "n0", first, "smb lock 600") as (_parent, said):
        assert (said, answer(lab, second, "smb lock")) == ("0", "1")
        assert answer(lab, OURS, "smb lock -n other -R") == "0"
    assert answer(lab, second, "smb lock") == "0"


def test_a_missing_pool_is_an_error(lab: Lab) -> None:
    assert answer(lab, OURS, "nosuch lock") == "3"
    assert "of pool 'nosuch'" in lab.path("n1", "/tmp/errors").read_text()


@pytest.mark.release(large=True)
def test_a_holder_that_is_cut_off_ends_before_another_node_gets_the_lock(lab: Lab) -> None:
    with locker(lab, "n0", OURS, "smb cut 4") as (holder, said):
        assert said == "0"
        ends: set[str] = set()

        def is_renewed_twice() -> bool:
            info = json.loads(shell(lab, "c0", "rados -p smb lock info cut ctdb_reclock_mutex"))
            ends.add(info["lockers"][0]["expiration"])
            return len(ends) > 2

        wait_until("the lock is renewed", is_renewed_twice, timeout_s=LIMIT_S, pause_s=1)
        assert holder.poll() is None
        lab.cut("n0", "public", manner="silent")
        try:
            wait_until(
                "n1 gets the lock", lambda: answer(lab, OURS, "smb cut") == "0", timeout_s=LIMIT_S, pause_s=1
            )
            assert holder.poll() is not None
        finally:
            lab.mend("n0")
    assert "Ceph does not answer" in lab.path("n0", "/tmp/errors").read_text()


def start_containers(lab: Lab, host: str) -> None:
    """Start the daemon, and the program that runs `ctdb reloadnodes` when the list of nodes changes."""
    install(lab, host)
    lab.path(host, "/etc/sambacc.json").write_text(json.dumps(SAMBACC))
    program = lab.path(host, "/etc/samba-container")
    program.write_text(f'#!/bin/sh\nexec {shlex.join(SAMBA_CONTAINER)} "$@"\n')
    program.chmod(0o755)
    shell(lab, host, f"mount --bind {OURS} {DEBIANS}; rm -f /etc/ctdb/events/legacy/*; mkdir -p /run/ctdb")
    for words in ("run ctdbd --setup=ctdb_config", "ctdb-monitor-nodes --reload=all"):
        out = lab.path(host, f"/var/log/pod-{words.split()[0]}")
        lab.spawn(host, ["/etc/samba-container", *words.split()], out, env=ENVIRONMENT)


def place(lab: Lab, *states: str) -> None:
    """Write the list of nodes, as Ceph's manager does."""
    nodes = [
        {"pnn": pnn, "identity": f"smb.nas.{pnn}", "node": lab.address(f"n{pnn}", "private"), "state": state}
        for pnn, state in enumerate(states)
    ]
    text = shlex.quote(json.dumps({"nodes": nodes}))
    shell(lab, "c0", f"echo {text} | rados -p smb -N nas put cluster.meta.json -")


def wait_status(lab: Lab, healthy: int, heading: str) -> None:
    def is_shown() -> bool:
        said = lab.run("n0", ["ctdb", "status"], timeout_s=LIMIT_S, check=False).stdout
        return heading in said and "NORMAL" in said and len(re.findall(r"pnn:\d .* OK", said)) == healthy

    try:
        wait_until(f"{healthy} nodes are OK", is_shown, timeout_s=LIMIT_S, pause_s=1)
    finally:
        print(shell(lab, "n0", "tail -n 20 /var/log/pod-*"))


def test_a_cluster_of_cephs_smb_module_grows_and_shrinks(lab: Lab) -> None:
    for count, host in enumerate(lab.nodes, start=1):
        place(lab, *["ready"] * count)
        start_containers(lab, host)
        wait_status(lab, count, f"Number of nodes:{count}\n")
    info = json.loads(shell(lab, "c0", "rados -p smb -N nas lock info cluster.meta.lock ctdb_reclock_mutex"))
    assert len(info["lockers"]) == 1
    lab.power_off("n2")
    place(lab, "ready", "ready", "gone")
    wait_status(lab, 2, "Number of nodes:3 (including 1 deleted nodes)")

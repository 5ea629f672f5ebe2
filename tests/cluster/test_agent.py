# SPDX-License-Identifier: GPL-3.0-or-later
"""The node's agent in a NAS with the shipped settings: what it saves, and what its loss costs."""

from __future__ import annotations

import re
import shlex
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients.nfs.lockers import Lockers
from tests.cluster.smb_sessions import serves, session_kept, wait

pytestmark = [pytest.mark.release, pytest.mark.timeout(1200)]

ROOT = Path(__file__).resolve().parents[2]
HOME = "/run/ctdb/agent"
AGENT = f"$(cat {HOME}/pid)"
ANSWERS = f"kill -0 {AGENT} && ! test -e {HOME}/inbox/unanswered"
#: Notes the start of each interpreter, whatever has started it.
SITE_CUSTOMIZE = f"/etc/python3.{sys.version_info.minor}/sitecustomize.py"
NOTE_START = "import sys; print(sys.orig_argv, file=open('/tmp/interpreters', 'a'), flush=True)"


@pytest.fixture(scope="module")
def nas():
    with Bed(2) as built:
        built.lab.shell("n0", "echo json://127.0.0.1:8080/ | ctdbctl alert add hook --url-file -")
        yield built


@pytest.fixture
def bed(nas):
    nas.wait_balanced()
    for host in nas.lab.nodes:
        nas.lab.wait_for(host, ANSWERS)
    return nas


@contextmanager
def without_agents(bed, signal):
    """No node has an agent in the block: none can start while `starting` is locked, and new."""
    hold = f"kill -{signal} {AGENT}; touch /tmp/held; "
    hold += f"while [ -e /tmp/held ]; do touch {HOME}/starting; sleep 1; done"
    for host in bed.lab.nodes:
        bed.lab.shell(host, f"setsid -f flock {HOME}/starting sh -c {shlex.quote(hold)} >/dev/null 2>&1")
        bed.lab.wait_for(host, "test -e /tmp/held")
    try:
        yield
    finally:
        bed.on_all_nodes(lambda host: bed.lab.shell(host, "rm /tmp/held"))


@pytest.mark.long
def test_an_idle_node_starts_no_interpreter(bed):
    lab = bed.lab
    last_script = lab.path("n1", "/etc/ctdb/events/legacy/99.count.script")
    # The package's `ctdb` is a Python program. The bed has Debian's.
    tool = lab.path("n1", "/tmp/ctdb")
    tool.write_text(f'#!/bin/sh\nPYTHONPATH={ROOT} exec {sys.executable} -m ctdbpy.cli.compat.ctdb "$@"\n')
    lab.shell("n1", "chmod +x /tmp/ctdb; mount --bind /tmp/ctdb $(command -v ctdb)")
    lab.path("n1", "/tmp/note.py").write_text(NOTE_START)
    lab.shell("n1", f"cp --remove-destination /tmp/note.py {SITE_CUSTOMIZE}")
    last_script.write_text('#!/bin/sh\necho "$1" >>/tmp/events\n')
    last_script.chmod(0o755)
    lab.wait_for("n1", "test $(grep -c monitor /tmp/events) -ge 3", timeout_s=120)
    lab.shell("n1", f"ctdbctl --version; : >{SITE_CUSTOMIZE}")
    (only,) = lab.path("n1", "/tmp/interpreters").read_text().splitlines()
    assert "'--version'" in only


def test_scripts_work_by_hand(bed):
    for script in ("50.samba", "60.nfs", "70.iscsi"):
        tree = f"CTDBPY_PYTHON={sys.executable} PYTHONPATH={ROOT}"
        line = f"{tree} CTDB_BASE=/etc/ctdb /etc/ctdb/events/legacy/{script}.script monitor"
        assert bed.lab.shell("n0", line) == ""


@pytest.mark.long
def test_another_user_cannot_reach_the_agent(bed):
    program = f"import socket as s; c = s.socket(s.AF_UNIX, s.SOCK_SEQPACKET); c.connect('{HOME}/socket')"
    nobody = "setpriv --reuid nobody --regid nogroup --clear-groups"
    connect = f'{nobody} /usr/bin/python3 -c "{program}" 2>&1 || true'
    assert "Permission denied" in bed.lab.shell("n0", connect)
    assert "Permission denied" in bed.lab.shell("n0", f"{nobody} touch {HOME}/inbox/x 2>&1 || true")


@pytest.mark.parametrize("signal", ["KILL", "STOP"])
def test_addresses_move_without_agents_and_no_session_or_lock_is_lost(bed, signal):
    bed.wait_no_grace()
    with Lockers(bed) as lockers, session_kept(bed, "n0"):
        with without_agents(bed, signal):
            bed.ctl("node disable 1 --yes")
            assert sorted(bed.holders()["n0"]) == bed.addresses
            assert serves(bed)
            assert not lockers.report().problems
        # A command starts new agents, and does not wait for a health check.
        assert "committed, but" not in bed.ctl(f"share set share --comment {signal}", check=False)
        assert signal in bed.lab.shell("n1", "net conf showshare share")
    bed.ctl("node enable 1")
    watchers = bed.lab.shell("n0", "pgrep -af '^ctdbpy job (watch|alerts)' | cut -d' ' -f4-")
    assert sorted(map(str.strip, watchers.splitlines())) == ["alerts", "watch-mounts"]


@contextmanager
def checks_skipped(bed, host):
    """In the block, the scripts do nothing at `monitor`, so no health check can do a watcher's work."""
    hook = bed.lab.path(host, "/etc/ctdb/rc.local")
    hook.write_text('if [ "${1:-}" = monitor ]; then exit 0; fi\n')
    hook.chmod(0o755)
    try:
        yield
    finally:
        hook.unlink()


@pytest.mark.long
def test_a_new_agent_restarts_a_server_that_the_last_one_has_watched(bed):
    old = bed.lab.shell("n1", f"echo {AGENT}; kill -KILL {AGENT}").strip()
    bed.lab.wait_for("n1", f"test {AGENT} != {old} && {ANSWERS}")
    with checks_skipped(bed, "n1"):
        bed.lab.shell("n1", "kill -KILL $(cat /run/samba/smbd.pid)")
        wait(bed, "smbd is back", lambda: serves(bed))
    assert "smbd has crashed" in bed.cluster.log("n1").read_text()


@pytest.mark.long
@pytest.mark.parametrize("signal", ["KILL", "STOP"])
def test_mounts_are_guarded_without_an_agent(bed, signal):
    lab = bed.lab
    with without_agents(bed, signal), checks_skipped(bed, "n1"):
        lab.shell("n1", "mkdir -p /tmp/kept; mount --bind /cluster /tmp/kept; umount -l /cluster")
        lab.wait_for("n1", "! pgrep -x ganesha.nfsd")
        lab.shell("n1", "mount --bind /tmp/kept /cluster; umount /tmp/kept")
        lab.wait_for("n1", "pgrep -x ganesha.nfsd")


@pytest.mark.long
def test_a_node_whose_run_directory_is_full_applies_changes_and_guards_its_mounts(bed):
    lab = bed.lab
    # All hosts of the lab have their /run on one file system.
    lab.shell("n1", f"old={AGENT}; mount -t tmpfs -o size=256k,mode=700 small {HOME}; kill -KILL $old")
    lab.wait_for("n1", ANSWERS)
    lab.shell("n1", f"cat /dev/zero >{HOME}/filler || true")
    try:
        for _ in range(2):  # The agent restarts a watcher once without a request.
            lab.shell("n1", "pkill -KILL -f '^ctdbpy job watch-mounts'")
            lab.wait_for("n1", "sleep 1; pgrep -f '^ctdbpy job watch-mounts'")
        bed.ctl("group add late")
        assert lab.shell("n1", "getent group late")
    finally:
        lab.shell("n1", f"rm {HOME}/filler")


CHANGES = """
import sys
from ctdbpy.admin.commands import shares
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster

with Connection("/run/ctdb/ctdbd.socket") as connection:
    for number in range(100):
        shares.set_(Cluster(connection), share="share", comment=f"{sys.argv[1]} {number}")
"""


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_the_agents_memory_levels_off_over_1000_changes():
    with Bed(1, ["smb"]) as bed:
        agent, sizes_kb = bed.lab.shell("n0", f"echo {AGENT}").strip(), []
        for part in range(10):
            argv = ["env", f"PYTHONPATH={ROOT}", sys.executable, "-c", CHANGES, str(part)]
            bed.lab.run("n0", argv, timeout_s=900)
            status = bed.lab.shell("n0", f"cat /proc/{agent}/status")
            sizes_kb.append(int(re.search(r"RssAnon:\s+(\d+)", status)[1]))
        print(sizes_kb)
        assert "9 99" in bed.lab.shell("n0", "net conf showshare share")
        assert sizes_kb[-1] - sizes_kb[2] < 512
        assert len(bed.lab.shell("n0", f"ls /proc/{agent}/fd").split()) < 20

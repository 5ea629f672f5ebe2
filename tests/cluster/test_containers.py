# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon in a container: as process 1, with the few capabilities that podman grants."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.lab import HostProcess
from ctdbpy.lab.services import Cluster

PACKAGE: Final = str(Path(__file__).resolve().parents[2])
LIMIT_S: Final = 60.0

#: Podman's default. No program in the container has more, not even root's.
CAPABILITIES: Final = (
    "chown,dac_override,fowner,fsetid,kill,net_bind_service,setfcap,setgid,setpcap,setuid,sys_chroot"
)
#: Upstream's lock program ends as soon as its parent is process 1.
CONFIGURATION: Final = """\
[logging]
location = file:/var/log/ctdb/log.ctdb
[cluster]
cluster lock = !/usr/libexec/ctdb/ctdb_mutex_fcntl_helper /cluster/.ctdb/lock
"""
#: A script that leaves a process behind, which ends a moment after the script.
SCRIPT: Final = '#!/bin/sh\n[ "$1" = monitor ] && sleep 0.2 >/dev/null 2>&1 </dev/null &\nexit 0\n'


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab(nodes=1, clients=0) as built:
        yield built


def start(lab: Lab, *options: str) -> HostProcess:
    container = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"]
    limits = ["setpriv", f"--bounding-set=-all,+{CAPABILITIES.replace(',', ',+')}"]
    daemon = [sys.executable, "-m", "ctdbpy.daemon.ctdbd", *options]
    out = lab.path("n0", "/var/log/ctdb/ctdbpyd.out")
    return lab.spawn("n0", [*container, *limits, *daemon], out, env={"PYTHONPATH": PACKAGE})


@pytest.mark.release
def test_as_process_1_it_keeps_its_lock_and_reaps_leftovers_of_scripts(lab: Lab) -> None:
    cluster = Cluster(lab, "ctdbpy", tunables={"MonitorInterval": 1}, patient=True)
    cluster.configure()
    (lab.path("n0", "/etc/ctdb/ctdb.conf")).write_text(CONFIGURATION)
    scripts = lab.path("n0", "/etc/ctdb/events/legacy")
    scripts.mkdir(parents=True, exist_ok=True)
    (scripts / "99.leaves.script").write_text(SCRIPT)
    (scripts / "99.leaves.script").chmod(0o755)
    lab.run("n0", ["mkdir", "-p", "/run/ctdb"], timeout_s=LIMIT_S)
    container = start(lab, "--interactive", "--debuglevel=INFO")
    try:
        _wait(lab, cluster, container)
        assert cluster.tool("n0", "getdebug").stdout.strip() == "INFO"
        seen: set[str] = set()

        def have_come_and_gone() -> bool:
            """At least three such processes have ended, and none is left as a zombie."""
            left = lab.run("n0", ["pgrep", "-x", "sleep"], timeout_s=LIMIT_S, check=False).stdout.split()
            seen.update(left)
            return len(seen) >= 3 and not left

        wait_until("what scripts leave comes and goes", have_come_and_gone, timeout_s=LIMIT_S, pause_s=0.05)
        said = lab.path("n0", "/var/log/ctdb/ctdbpyd.out").read_text()
        assert "is held, " in said
        assert "is lost" not in said
    finally:
        # unshare itself does not forward signals.
        lab.run("n0", ["pkill", "-TERM", "-P", str(container.pid)], timeout_s=LIMIT_S)
    assert container.wait(timeout_s=LIMIT_S) == 0


def _wait(lab: Lab, cluster: Cluster, container: HostProcess) -> None:
    def is_healthy() -> bool:
        assert container.poll() is None, lab.path("n0", "/var/log/ctdb/ctdbpyd.out").read_text()
        return cluster.tool("n0", "nodestatus", "0", check=False).returncode == 0

    wait_until("the node is healthy", is_healthy, timeout_s=LIMIT_S)


@pytest.mark.long
def test_without_interactive_it_moves_to_the_background_once_it_listens(lab: Lab) -> None:
    cluster = Cluster(lab, "ctdbpy", patient=True)
    cluster.configure()
    lab.run("n0", ["mkdir", "-p", "/run/ctdb"], timeout_s=LIMIT_S)
    command = [sys.executable, "-m", "ctdbpy.daemon.ctdbd"]
    environment = {"PYTHONPATH": PACKAGE}
    lab.run("n0", command, timeout_s=LIMIT_S, env=environment)
    # It listens already, so no command has to wait for the socket. Samba 4.25 expects it in another place.
    for socket in ("/run/ctdb/ctdbd.socket", "/run/samba/ctdb/ctdbd.socket"):
        asked = lab.run("n0", ["ctdb", "runstate"], timeout_s=LIMIT_S, env={"CTDB_SOCKET": socket})
        assert asked.returncode == 0
    second = lab.run("n0", command, timeout_s=LIMIT_S, env=environment, check=False)
    assert second.returncode == 11
    assert "a daemon is running already" in second.stderr
    cluster.wait_healthy()
    assert str(cluster.pid("n0")) in lab.run("n0", ["pgrep", "-x", "ctdbd"], timeout_s=LIMIT_S).stdout.split()
    cluster.stop("n0")

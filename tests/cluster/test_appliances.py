# SPDX-License-Identifier: GPL-3.0-or-later
"""Nodes work with what TrueNAS and GlusterFS set up for Samba's daemon."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from tests.cluster.file_systems import shell, start_gluster

LIMIT_S: Final = 60.0
#: The settings that TrueNAS's middleware chooses (etc_files/ctdb in its source).
TRUENAS: Final = {
    "logging": {"location": "syslog:nonblocking", "log level": "WARNING"},
    "cluster": {"recovery lock": "!/etc/ctdb/pool-lock"},
    "database": {
        "volatile database directory": "/var/run/ctdb/volatile",
        "persistent database directory": "/var/lib/ctdb/persistent",
        "state database directory": "/var/lib/ctdb/state",
    },
    # Not TrueNAS's: several clusters share a test machine.
    "legacy": {"realtime scheduling": "false"},
}
#: TrueNAS's lock program needs its middleware and ZFS. This one gives the same answers: only the controller
#: with the pool gets the lock, even if no node holds it. When the pool leaves, a 1 follows the 0.
POOL_LOCK: Final = """\
#!/bin/sh
exec 9>/run/pool.lock
if [ -e /run/pool ] && flock -n 9; then
    printf 0
    while [ -e /run/pool ]; do sleep 0.2 9>&-; done
fi
printf 1
"""
GLUSTER_HOOK: Final = Path("/var/lib/glusterd/hooks/1/start/post/S29CTDBsetup.sh")


def wait_leader(cluster: Cluster, host: str) -> None:
    wait_until(
        f"'{host}' leads",
        lambda: f"NORMAL (0)\nLeader:{host[1:]}" in cluster.tool(host, "status", check=False).stdout,
        timeout_s=LIMIT_S,
        pause_s=0.2,
    )


@pytest.mark.long
def test_with_truenas_files_the_controller_with_the_pool_leads() -> None:
    conf = "".join(
        f"\n[{section}]\n\n" + "".join(f"\t{name} = {value}\n" for name, value in options.items())
        for section, options in TRUENAS.items()
    )
    with Lab(nodes=2, clients=0) as lab:
        cluster = Cluster(lab, "ctdbpy", patient=True)
        cluster.configure()
        shell(lab, "n1", "touch /run/pool")
        for number, host in enumerate(lab.nodes, start=1):
            etc = lab.path(host, "/etc/ctdb")
            (etc / "ctdb.conf").write_text(conf)
            (etc / "nodes").write_text("\n\n169.254.10.1\n169.254.10.2\n")
            (etc / "public_addresses").unlink()
            (etc / "pool-lock").write_text(POOL_LOCK)
            (etc / "pool-lock").chmod(0o755)
            shell(lab, host, f"ip address add 169.254.10.{number}/23 dev priv0")
            shell(lab, host, f"mkdir -p {' '.join(TRUENAS['database'].values())}")
            cluster.start(host)
        cluster.wait_healthy()
        wait_leader(cluster, "n1")
        shell(lab, "n1", "ctdb attach kept.tdb persistent; ctdb pstore kept.tdb key value")

        shell(lab, "n1", "rm /run/pool")
        shell(lab, "n0", "touch /run/pool")
        wait_leader(cluster, "n0")
        cluster.wait_healthy()

        lab.power_off("n0")
        shell(lab, "n1", "touch /run/pool")
        wait_leader(cluster, "n1")
        assert shell(lab, "n1", "ctdb pfetch kept.tdb key") == "value\n"


@pytest.mark.long
def test_the_volume_that_glusters_hook_mounts_holds_the_cluster_lock() -> None:
    # Administrators write the name of the volume into the hook. Its last line needs chkconfig, which Debian
    # does not have.
    hook = GLUSTER_HOOK.read_text().replace('META="all"', 'META="ctdb"').replace("chkconfig", "true")
    with Lab(nodes=2, clients=0) as lab:
        start_gluster(lab, "ctdb")
        cluster = Cluster(lab, "ctdbpy", patient=True)
        cluster.configure()
        for host in lab.nodes:
            lab.run(host, ["bash", "-c", hook, "hook", "--volname=ctdb", "--first=yes"], timeout_s=LIMIT_S)
            conf = lab.path(host, "/etc/ctdb/ctdb.conf")
            conf.write_text(conf.read_text().replace("/cluster/.ctdb/lock", "/gluster/lock/lockfile"))
            shell(lab, host, "mountpoint /gluster/lock")
        cluster.up()
        assert "lockfile" not in shell(lab, "n0", "ctdbctl config check --local")
        leader, other = lab.nodes[:: -1 if int(cluster.tool("n0", "leader").stdout) else 1]
        second = "timeout 20 /usr/libexec/ctdb/ctdb_mutex_fcntl_helper /gluster/lock/lockfile || true"
        assert shell(lab, other, second) == "1"
        cluster.kill(leader)
        wait_leader(cluster, other)

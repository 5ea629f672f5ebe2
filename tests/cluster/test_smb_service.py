# SPDX-License-Identifier: GPL-3.0-or-later
"""50.samba with Debian's Samba on three nodes: without a working smbd, a node has no addresses."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import PASSWORD
from tests.cluster.guest import Guest
from tests.cluster.smb_sessions import serves

pytestmark = pytest.mark.timeout(600)

LIMIT_S = 60
FILES = 300


@pytest.fixture
def bed() -> Iterator[Bed]:
    # The tests wait for several health checks in a row, and one of them uses up the restarts.
    with Bed(3, ["smb"], tunables={"MonitorInterval": 2}) as bed:
        bed.ctl("config set CTDB_SAMBA_CHECK_TIMEOUT 5 --script 50.samba --yes")
        bed.ctl("config set CTDB_SERVICE_RESTARTS 1 --script 50.samba --yes")
        bed.wait_serving()
        yield bed


def wait_sick(bed: Bed, host: str, reason: str) -> None:
    """Wait until the node is unhealthy for this reason, and other nodes serve its addresses."""
    number = host[1:]
    other = next(each for each in bed.lab.nodes if each != host)
    wait_until(
        f"'{host}' is unhealthy",
        lambda: bed.cluster.tool(other, "nodestatus", number, check=False).returncode != 0,
        timeout_s=LIMIT_S,
    )
    # If smbd ends during the first check, that check words the reason differently.
    wait_until(
        f"'{host}' says why",
        lambda: reason in bed.cluster.tool(host, "scriptstatus", "monitor").stdout,
        timeout_s=LIMIT_S,
    )
    wait_until(f"'{host}' has no address", lambda: not bed.holders()[host], timeout_s=LIMIT_S)
    wait_until(
        "others have them",
        lambda: all(map(bed.host_of, bed.addresses)),
        timeout_s=LIMIT_S,
    )
    assert serves(bed)


@pytest.mark.long
def test_an_smbd_that_hangs_loses_its_addresses_until_it_continues(bed: Bed) -> None:
    pid = bed.lab.shell("n0", "cat /run/samba/smbd.pid").strip()
    bed.lab.run("n0", ["kill", "-STOP", pid], timeout_s=10)
    wait_sick(bed, "n0", f"cannot use smbd: a signal has stopped its process {pid}")
    bed.lab.run("n0", ["kill", "-CONT", pid], timeout_s=10)
    bed.wait_serving()


@pytest.mark.long
def test_a_kernel_client_keeps_copying_while_its_address_moves(bed: Bed) -> None:
    """If a request was lost with the connection, a file would be missing: cp does not try again.

    Linux 6.1 does not resend a request that meets the move, so about one run in 25 fails
    (docs/internals/addresses.md).
    """
    address, copied = bed.addresses[0], bed.lab.path("n0", "/cluster/share/copy")
    guest = Guest(bed.lab, "c0", "10.78.0.150")
    try:
        options = f"username={bed.user},password={PASSWORD},vers=3.1.1,hard"
        guest.run(f"mount -t cifs -o {options} //{address}/share /mnt", timeout_s=LIMIT_S)
        guest.run(f"mkdir /tmp/many && cd /tmp/many && touch $(seq {FILES})", timeout_s=LIMIT_S)
        guest.start("cp -r /tmp/many /mnt/copy; echo status $?", "copy")

        def count() -> int:
            return len(os.listdir(copied)) if copied.exists() else 0

        for moves in range(1, 4):
            so_many = moves * FILES // 5
            wait_until(f"{so_many} are copied", lambda least=so_many: count() >= least, timeout_s=2 * LIMIT_S)  # type: ignore[misc]
            host = next(each for each in bed.lab.nodes if each != bed.host_of(address))
            bed.cluster.tool("n0", "moveip", address, host[1:])

        def said() -> str:
            return guest.run("cat /tmp/copy", timeout_s=LIMIT_S)

        wait_until("it is done", lambda: "status" in said(), timeout_s=2 * LIMIT_S, pause_s=1)
        assert (said(), count()) == ("status 0", FILES)
        guest.run("umount /mnt", timeout_s=LIMIT_S)
    finally:
        guest.close()


@pytest.mark.long
def test_a_node_without_the_cluster_file_system_is_unhealthy(bed: Bed) -> None:
    # As if the cluster file system was not mounted there.
    bed.lab.run("n1", ["mount", "-t", "tmpfs", "none", "/cluster"], timeout_s=10)
    wait_sick(bed, "n1", "'/cluster' is not mounted")
    bed.lab.run("n1", ["umount", "/cluster"], timeout_s=10)
    bed.wait_serving()


@pytest.mark.long
@pytest.mark.skipif(not os.path.exists("/dev/fuse"), reason="needs /dev/fuse")
def test_a_share_that_goes_on_hanging_makes_the_node_unhealthy_and_no_processes_pile_up(bed: Bed) -> None:
    bed.cluster.tool("n1", "setvar", "EventScriptTimeout", "10")
    bed.cluster.tool("n1", "setvar", "MonitorTimeoutCount", "3")
    mount = [sys.executable, "-m", "tests.cluster.hung_mount", "/cluster/share"]
    root = str(Path(__file__).resolve().parents[2])
    log = bed.lab.path("n1", "/tmp/mount")
    server = bed.lab.spawn("n1", mount, log, env={"PYTHONPATH": root})
    wait_sick(bed, "n1", "waiting for the share directory '/cluster/share'")
    daemon_log = bed.cluster.log("n1")
    wait_until("two checks have hung", lambda: "(2 of 3 timeouts" in daemon_log.read_text(), timeout_s=120)
    processes = [each.split(maxsplit=1) for each in bed.lab.shell("n1", "ps -eo stat=,args=").splitlines()]
    hanging = [command for state, command in processes if state.startswith("D")]
    # The mount watcher and a node action look at the new mount, too.
    assert "ctdbpy.services samba monitor" in hanging and len(set(hanging)) == len(hanging), hanging
    server.kill()
    # Unmounted lazily: the waiting process may not have ended yet.
    bed.lab.run("n1", ["umount", "--lazy", "/cluster/share"], timeout_s=10)
    bed.wait_serving()


@pytest.mark.release
def test_a_killed_smbd_loses_its_addresses_only_when_no_restart_is_left(bed: Bed) -> None:
    held, log = bed.holders()["n2"], bed.cluster.log("n2")
    before = len(log.read_text())
    bed.lab.run("n2", ["pkill", "-KILL", "smbd"], timeout_s=10)
    wait_until(
        "smbd is restarted", lambda: "smbd has crashed; restarts" in log.read_text(), timeout_s=LIMIT_S
    )
    assert serves(bed)
    assert bed.holders()["n2"] == held
    assert "UNHEALTHY" not in log.read_text()[before:]
    bed.lab.shell("n2", "smbd -D")  # An administrator who starts it, too, does no harm.
    bed.lab.run("n2", ["pkill", "-KILL", "smbd"], timeout_s=10)
    wait_sick(bed, "n2", "cannot reach smbd: nothing listens on TCP port 445")
    bed.lab.shell("n2", "smbd -D")
    bed.wait_serving()


@pytest.mark.long
def test_smbd_ends_and_starts_with_its_cluster_daemon(bed: Bed) -> None:
    bed.stop_daemon("n0")
    assert not bed.lab.shell("n0", "pgrep smbd || true")
    bed.start_daemon("n0")
    bed.wait_serving()


@pytest.mark.long
def test_an_address_at_which_smbd_does_not_listen_moves_nothing() -> None:
    with Bed(3, []) as bed:
        lab = bed.lab
        for host in lab.nodes:
            with lab.path(host, "/etc/samba/smb.conf").open("a") as file:
                file.write("[global]\nbind interfaces only = yes\ninterfaces = lo priv0\n")
        bed.ctl("share add share /cluster/share")
        bed.wait_balanced()
        places = bed.holders()
        for host, (address,) in places.items():
            lab.wait_for(
                host, f"ctdbctl status | tr -s ' \\n' ' ' | grep 'smbd does not listen at {address}'"
            )
        assert bed.holders() == places
        assert not any("cannot use smbd" in bed.cluster.log(host).read_text() for host in lab.nodes)

# SPDX-License-Identifier: GPL-3.0-or-later
"""50.samba with Debian's Samba on three nodes: without a working smbd, a node has no addresses."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster, Samba
from tests.cluster.guest import Guest

pytestmark = pytest.mark.timeout(600)

ADDRESSES = [f"10.78.0.{number}" for number in range(200, 203)]
LIMIT_S = 60
FILES = 300


class Served:
    """A cluster with a script that runs smbd, and a client on the public network."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.samba = Samba(lab)
        self.cluster = Cluster(
            lab,
            "ctdbpy",
            scripts=["50.samba"],
            options={"CTDB_SAMBA_CHECK_TIMEOUT": "5", "CTDB_SERVICE_RESTARTS": "1"},
            public_addresses=[f"{address}/24" for address in ADDRESSES],
            tunables={"MonitorInterval": 2},
            cluster_lock=False,
            patient=True,
        )

    def begin(self) -> None:
        self.samba.configure()
        self.cluster.configure()
        for host in self.lab.nodes:
            self.cluster.start(host)
        self.settle()

    def settle(self) -> None:
        """Wait until every node is healthy, has its share of the addresses, and serves the client there."""
        try:
            self.cluster.wait_healthy()
        except LabError as error:
            logs = "".join(f"{host}:\n{self.samba.log_end(host)}\n" for host in self.lab.nodes)
            raise LabError(f"{error}\nsmbd's logs end:\n{logs}") from None
        share = len(ADDRESSES) // len(self.lab.nodes)
        wait_until(
            "addresses are spread",
            lambda: (
                [len(self.cluster.hosted(host)) for host in self.lab.nodes] == [share] * len(self.lab.nodes)
            ),
            timeout_s=LIMIT_S,
        )
        self.check_served()

    def check_served(self) -> None:
        """Check that the client gets a session and a tree at every address."""
        for address in ADDRESSES:
            connect = ["smbclient", "-N", f"//{address}/IPC$", "-c", "quit"]
            self.lab.run("c0", connect, timeout_s=20)

    def wait_sick(self, host: str, reason: str) -> None:
        """Wait until the node is unhealthy for this reason, and other nodes serve its addresses."""
        number = host[1:]
        other = next(each for each in self.lab.nodes if each != host)
        wait_until(
            f"'{host}' is unhealthy",
            lambda: self.cluster.tool(other, "nodestatus", number, check=False).returncode != 0,
            timeout_s=LIMIT_S,
        )
        # If smbd ends during the first check, that check words the reason differently.
        wait_until(
            f"'{host}' says why",
            lambda: reason in self.cluster.tool(host, "scriptstatus", "monitor").stdout,
            timeout_s=LIMIT_S,
        )
        wait_until(f"'{host}' has no address", lambda: not self.cluster.hosted(host), timeout_s=LIMIT_S)
        wait_until(
            "others have them",
            lambda: set.union(*map(self.cluster.hosted, self.lab.nodes)) == set(ADDRESSES),
            timeout_s=LIMIT_S,
        )
        self.check_served()

    def smbds(self, host: str) -> list[str]:
        """The ids of all processes called smbd on a host."""
        return self.lab.run(host, ["pgrep", "smbd"], timeout_s=10, check=False).stdout.split()


@pytest.fixture
def served() -> Iterator[Served]:
    with Lab(nodes=3, clients=1) as lab:
        served = Served(lab)
        served.begin()
        yield served


@pytest.mark.long
def test_an_smbd_that_hangs_loses_its_addresses_until_it_continues(served: Served) -> None:
    pid = str(served.samba.pid("n0"))
    served.lab.run("n0", ["kill", "-STOP", pid], timeout_s=10)
    served.wait_sick("n0", f"cannot use smbd: a signal has stopped its process {pid}")
    served.lab.run("n0", ["kill", "-CONT", pid], timeout_s=10)
    served.settle()


@pytest.mark.long
def test_a_kernel_client_keeps_copying_while_its_address_moves(served: Served) -> None:
    """If a request was lost with the connection, a file would be missing: cp does not try again.

    Linux 6.1 does not resend a request that meets the move, so about one run in 25 fails
    (docs/internals/addresses.md).
    """
    address, copied = ADDRESSES[0], served.lab.path("n0", "/cluster/share/copy")
    served.samba.add_user("clerk", "secret")
    guest = Guest(served.lab, "c0", "10.78.0.150")
    try:
        options = "username=clerk,password=secret,vers=3.1.1,hard"
        guest.run(f"mount -t cifs -o {options} //{address}/share /mnt", timeout_s=LIMIT_S)
        guest.run(f"mkdir /tmp/many && cd /tmp/many && touch $(seq {FILES})", timeout_s=LIMIT_S)
        guest.start("cp -r /tmp/many /mnt/copy; echo status $?", "copy")

        def count() -> int:
            return len(os.listdir(copied)) if copied.exists() else 0

        for moves in range(1, 4):
            so_many = moves * FILES // 5
            wait_until(f"{so_many} are copied", lambda least=so_many: count() >= least, timeout_s=2 * LIMIT_S)  # type: ignore[misc]
            host = next(each for each in served.lab.nodes if address not in served.cluster.hosted(each))
            served.cluster.tool("n0", "moveip", address, host[1:])

        def said() -> str:
            return guest.run("cat /tmp/copy", timeout_s=LIMIT_S)

        wait_until("it is done", lambda: "status" in said(), timeout_s=2 * LIMIT_S, pause_s=1)
        assert (said(), count()) == ("status 0", FILES)
        guest.run("umount /mnt", timeout_s=LIMIT_S)
    finally:
        guest.close()


@pytest.mark.long
def test_a_node_without_the_cluster_file_system_is_unhealthy(served: Served) -> None:
    # As if the cluster file system was not mounted there.
    served.lab.run("n1", ["mount", "-t", "tmpfs", "none", "/cluster"], timeout_s=10)
    served.wait_sick("n1", "'/cluster' is not mounted")
    served.lab.run("n1", ["umount", "/cluster"], timeout_s=10)
    served.settle()


@pytest.mark.long
@pytest.mark.skipif(not os.path.exists("/dev/fuse"), reason="needs /dev/fuse")
def test_a_share_that_goes_on_hanging_makes_the_node_unhealthy_and_blocks_only_one_process(
    served: Served,
) -> None:
    served.cluster.tool("n1", "setvar", "EventScriptTimeout", "10")
    served.cluster.tool("n1", "setvar", "MonitorTimeoutCount", "3")
    mount = [sys.executable, "-m", "tests.cluster.hung_mount", "/cluster/share"]
    root = str(Path(__file__).resolve().parents[2])
    log = served.lab.path("n1", "/tmp/mount")
    server = served.lab.spawn("n1", mount, log, env={"PYTHONPATH": root})
    served.wait_sick("n1", "waiting for the share directory '/cluster/share'")
    daemon_log = served.cluster.log("n1")
    wait_until("two checks have hung", lambda: "(2 of 3 timeouts" in daemon_log.read_text(), timeout_s=120)
    hanging = served.lab.run("n1", ["ps", "-eo", "stat="], timeout_s=10).stdout.split()
    assert [each[0] for each in hanging].count("D") == 1
    server.kill()
    # Unmounted lazily: the waiting process may not have ended yet.
    served.lab.run("n1", ["umount", "--lazy", "/cluster/share"], timeout_s=10)
    served.settle()


@pytest.mark.release
def test_a_killed_smbd_loses_its_addresses_only_when_no_restart_is_left(served: Served) -> None:
    held, log = served.cluster.hosted("n2"), served.cluster.log("n2")
    before = len(log.read_text())
    served.lab.run("n2", ["pkill", "-KILL", "smbd"], timeout_s=10)
    wait_until(
        "smbd is restarted", lambda: "smbd has crashed; restarts" in log.read_text(), timeout_s=LIMIT_S
    )
    served.check_served()
    assert served.cluster.hosted("n2") == held
    assert "UNHEALTHY" not in log.read_text()[before:]
    served.samba.start("n2")  # An administrator who starts it, too, does no harm.
    served.lab.run("n2", ["pkill", "-KILL", "smbd"], timeout_s=10)
    served.wait_sick("n2", "cannot reach smbd: nothing listens on TCP port 445")
    served.samba.start("n2")
    served.settle()


@pytest.mark.long
def test_smbd_ends_and_starts_with_its_cluster_daemon(served: Served) -> None:
    served.cluster.stop("n0")
    assert served.smbds("n0") == []
    served.cluster.start("n0")
    served.settle()


@pytest.mark.long
def test_an_address_at_which_smbd_does_not_listen_moves_nothing() -> None:
    with Lab(nodes=3, clients=1) as lab:
        served = Served(lab)
        served.samba = Samba(lab, options={"bind interfaces only": "yes", "interfaces": "lo priv0"})
        served.check_served = lambda: None
        served.begin()
        places = {host: served.cluster.hosted(host) for host in lab.nodes}
        for host, (address,) in places.items():
            lab.wait_for(
                host, f"ctdbctl status | tr -s ' \\n' ' ' | grep 'smbd does not listen at {address}'"
            )
        assert {host: served.cluster.hosted(host) for host in lab.nodes} == places
        assert not any("cannot use smbd" in served.cluster.log(host).read_text() for host in lab.nodes)

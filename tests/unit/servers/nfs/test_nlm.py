# SPDX-License-Identifier: GPL-3.0-or-later
"""61.nlm-forward and statd's callout, with stub programs and without a daemon. With both: tests/cluster."""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from ctdbpy.errors import ServiceError
from ctdbpy.servers.nfs import nsm
from ctdbpy.servers.nfs.locking import nlm_forwarding
from ctdbpy.servers.nfs.locking.nlm_forwarding import LockRouting
from tests.unit.runtime.stand import ROOT, Ended, Stand

NODES = {0: "198.51.100.1", 1: "198.51.100.2", 2: "198.51.100.3"}
PUBLIC = ("192.0.2.1", "192.0.2.2", "2001:db8::1")
DROPS_ALL = re.compile('early iifname != "lo" .* drop')


class Nlm(Stand):
    """A node with one public address, and an nft that keeps its input."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        (self.base / "public_addresses").write_text("192.0.2.1/24 eth9\n")
        self.given = directory / "given"
        self.program("nft", f'cat >"{self.given}"')
        self.program("conntrack", "echo 'conntrack v1: 0 flow entries have been deleted.' >&2; exit 1")

    def event(self, *arguments: str, **options: str) -> Ended:
        return self.run(
            "61.nlm-forward",
            *arguments,
            **{"CTDB_SERVICE_MANAGER": "systemd", "CTDB_NFS_SERVER": "ganesha", **options},
        )

    def statd(self, *arguments: str) -> Ended:
        """Run statd's service like the callout of an older release, which an administrator may have kept."""
        return self.shell(f"run_service statd {' '.join(arguments)}")


@pytest.fixture
def nlm(tmp_path: Path) -> Nlm:
    return Nlm(tmp_path)


# -- the script ---------------------------------------------------------------------------------


@pytest.mark.parametrize("event", ["init", "shutdown"])
def test_a_server_outside_a_cluster_grants_no_locks(nlm: Nlm, event: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as lock_manager:
        port = lock_manager.getsockname()[1]
        ended = nlm.event(event, CTDB_NFS_LOCK_PORT=str(port))
    assert (ended.status, ended.said) == (0, "")
    assert DROPS_ALL.search(nlm.given.read_text())
    calls = nlm.calls()
    assert f"conntrack -D -p udp --orig-port-dst {port}" in calls
    assert "conntrack -D -p tcp --orig-port-dst 595" in calls


def test_a_failure_of_nft_is_reported(nlm: Nlm) -> None:
    nlm.program("nft", "echo 'Error: syntax error' >&2; exit 1")
    ended = nlm.event("init")
    assert ended.status == 1
    assert ended.said == "cannot run 'nft -f -': exit status 1: Error: syntax error\n"


def test_a_failure_to_end_connections_is_reported(nlm: Nlm) -> None:
    nlm.program("conntrack", "echo 'Operation not supported' >&2; exit 1")
    ended = nlm.event("init")
    assert ended.status == 1
    assert ended.said.startswith("cannot delete connections with 'conntrack -D -p tcp ")
    assert ended.said.endswith(": Operation not supported\n")


def test_a_broken_option_gives_one_clear_line(nlm: Nlm) -> None:
    ended = nlm.event("init", CTDB_NFS_STATUS_PORT="many")
    assert ended.status == 1
    assert ended.said.startswith("cannot use CTDB_NFS_STATUS_PORT='many' of ")


def test_other_events_do_nothing(nlm: Nlm) -> None:
    assert nlm.event("takeip", "eth9", "192.0.2.1", "24") == Ended(0, "")
    assert nlm.calls() == []


# -- statd's callout ----------------------------------------------------------------------------


def test_other_requests_of_statd_are_refused(nlm: Nlm) -> None:
    assert nlm.statd("unmount", "192.0.2.9").said == ("cannot do 'unmount': it must be handover or evict\n")


class Callout:
    """The callout that rpc.statd runs with its own limited privileges."""

    def __init__(self, directory: Path) -> None:
        self._environ = {"CTDB_TEST_MODE": "1", "CTDB_BASE": str(directory), "PATH": os.environ["PATH"]}
        self.noted = directory / "run" / "nfs-clients"
        self.noted.mkdir(parents=True)
        self.watcher = directory / "run" / "nfs-clients.pid"

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        argv = [str(ROOT / "eventscripts" / "statd-callout"), *arguments]
        return subprocess.Popen(argv, env=self._environ, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)

    def run(self, *arguments: str) -> tuple[int, bytes]:
        with self.start(*arguments) as process:
            _output, complaints = process.communicate(timeout=60)
        return process.returncode, complaints


def test_a_lock_waits_until_its_client_is_recorded(tmp_path: Path) -> None:
    callout = Callout(tmp_path)
    callout.watcher.write_text(f"{os.getpid()}\n")
    with callout.start("add-client", "192.0.2.9", "server") as process:
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(0.2)
        (callout.noted / "192.0.2.9").touch()
        assert process.wait(60) == 0
    assert callout.run("add-client", "192.0.2.9", "server") == (0, b"")


def test_without_a_watcher_a_lock_does_not_wait(tmp_path: Path) -> None:
    callout = Callout(tmp_path)
    assert callout.run("add-client", "192.0.2.9", "server") == (0, b"")
    with subprocess.Popen(["true"]) as gone:
        pass
    callout.watcher.write_text(f"{gone.pid}\n")
    assert callout.run("add-client", "192.0.2.9", "server") == (0, b"")
    callout.watcher.write_text(f"{os.getpid()}\n")
    assert callout.run("del-client", "192.0.2.9", "server") == (0, b"")


# -- rules --------------------------------------------------------------------------------------


def test_an_address_that_cannot_be_forwarded_to_is_refused() -> None:
    with pytest.raises(ServiceError, match="node address 'fd00::1' is not an IPv4 address"):
        nlm_forwarding.apply(LockRouting(0, {0: "fd00::1"}, 0, PUBLIC, (599,)))
    many = dict.fromkeys(range(64), "198.51.100.1")
    with pytest.raises(ServiceError, match="there are more than 63 nodes"):
        nlm_forwarding.apply(LockRouting(0, many, 0, PUBLIC, (599,)))


# -- notices ------------------------------------------------------------------------------------


def test_each_client_is_notified_from_each_address_under_its_names() -> None:
    found = nsm.build_notifications(["192.0.2.9", "2001:db8::9"], PUBLIC, ["nas.example"])
    told = {(notice.client, notice.source, notice.name) for notice in found}
    assert told == {
        ("192.0.2.9", "192.0.2.1", "192.0.2.1"),
        ("192.0.2.9", "192.0.2.1", "nas.example"),
        ("192.0.2.9", "192.0.2.2", "192.0.2.2"),
        ("192.0.2.9", "192.0.2.2", "nas.example"),
        ("2001:db8::9", "2001:db8::1", "2001:db8::1"),
        ("2001:db8::9", "2001:db8::1", "nas.example"),
    }


@pytest.mark.parametrize("epoch", [1, 1795251239, 1 << 33])
def test_each_epoch_has_a_different_odd_state(epoch: int) -> None:
    assert nsm.state_number(epoch) % 2 == 1
    assert nsm.state_number(epoch) != nsm.state_number(epoch + 1)
    assert 0 < nsm.state_number(epoch) < 1 << 31


def test_a_client_that_does_not_answer_remains_in_the_list() -> None:
    nowhere = nsm.SmNotify("127.9.9.9", "127.0.0.1", "127.0.0.1")
    assert nsm.send([nowhere], 1, timeout_s=0.1) == [nowhere]
    assert nsm.send([], 1, timeout_s=0.1) == []


@pytest.mark.root("namespaces", "CAP_NET_ADMIN")
def test_a_connection_that_was_tracked_from_its_answer_is_forgotten_too():
    track = "conntrack -I -p tcp -s 192.0.2.1 -d 192.0.2.2 -t 99 --state ESTABLISHED"
    script = f"""
        {track} --sport 874 --dport 599; {track} --sport 599 --dport 875; {track} --sport 876 --dport 2049
        {sys.executable} -c 'from ctdbpy.servers.nfs.locking.nlm_forwarding import *; flush_conntrack([599])'
        conntrack -L
    """
    left = subprocess.check_output(["unshare", "--net", "sh", "-ec", script], text=True, timeout=60)
    assert "port=2049" in left and "port=599" not in left

# SPDX-License-Identifier: GPL-3.0-or-later
"""Public addresses of a real cluster under real faults, watched from a client on the public network."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator

import pytest

from ctdbpy.lab import HostProcess, Lab, wait_until
from ctdbpy.lab.clients.arp_watch import (
    Watch,
    longest_double_s,
    longest_silence_s,
    read_answers,
)
from ctdbpy.lab.services import Cluster

ADDRESSES = [f"10.78.0.{number}" for number in range(200, 206)]
#: Two hosts may answer for one address this long, and an address that stays may go unanswered this long.
DOUBLE_MAX_S = 0.2

_ECHO = """
import socket, threading
def serve(connection):
    while data := connection.recv(100):
        connection.send(data)
with socket.create_server(("0.0.0.0", 4001)) as listener:
    while True:
        threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()
"""

_TALK = """
import socket, sys, time
with socket.create_connection((sys.argv[1], 4001), 5) as connection:
    while connection.send(b".") and connection.recv(1):
        print(".", end="")
        time.sleep(0.05)
print("closed")
"""


def test_the_watch_detects_silence_and_two_answering_hosts() -> None:
    one, two = "02:00:00:00:00:01", "02:00:00:00:00:02"
    text = f"1 a {one}\n2 a {one}\n2 a {two}\n3 a {two}\n3 a {one}\n3 b {two}\n9 a {two}\n10 a 02:"
    answers = read_answers(text)
    assert longest_double_s(answers, "a") == pytest.approx(0.04)
    assert longest_double_s(answers, "b") == 0
    assert longest_silence_s(answers, "a", since=0, until=10) == pytest.approx(0.12)
    assert longest_silence_s(answers, "b", since=0, until=10) == pytest.approx(0.14)


class Watched:
    """A cluster with public addresses, an echo service on each node, and a client that watches."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        addresses = [f"{address}/24" for address in ADDRESSES]
        self.cluster = Cluster(lab, "ctdbpy", public_addresses=addresses, cluster_lock=False, priority=True)

    def begin(self) -> None:
        self.cluster.configure()
        for host in self.lab.nodes:
            self.start(host)
        self.cluster.wait_healthy()
        self.arp = Watch(self.lab, "c0", ADDRESSES)
        self.settle()
        self.wait_answered(set(ADDRESSES), after=-1)

    def start(self, host: str) -> HostProcess:
        self.cluster.start(host)
        return self.lab.spawn(host, [sys.executable, "-c", _ECHO], self.lab.path(host, "/tmp/echo"))

    def boot(self, host: str) -> None:
        self.lab.power_on(host)
        self.start(host)

    def wait_answered(self, addresses: set[str], *, after: int) -> None:
        """Wait until each of these addresses has answered a later question than number `after`."""
        wait_until(
            f"{sorted(addresses)} answer",
            lambda: addresses <= {each.address for each in self.arp.answers() if each.question > after},
            timeout_s=20,
        )

    def now(self) -> int:
        """The number of the last question that was answered."""
        return max(each.question for each in self.arp.answers())

    def where(self, asked: str) -> dict[str, str]:
        """By address, the node that has it according to one node."""
        said = self.cluster.tool(asked, "ip", "all").stdout.splitlines()[1:]
        return {address: f"n{pnn}" for address, pnn in (line.split() for line in said)}

    def settle(self) -> None:
        """Wait until each node has two addresses, in the view of every node."""

        def is_even() -> bool:
            hosted = [self.cluster.hosted(host) for host in self.lab.nodes]
            return [len(each) for each in hosted] == [2, 2, 2] and set.union(*hosted) == set(ADDRESSES)

        wait_until("addresses are spread", is_even, timeout_s=30)


@pytest.fixture
def watched() -> Iterator[Watched]:
    with Lab(nodes=3, clients=1) as lab:
        watched = Watched(lab)
        watched.begin()
        yield watched


_FAULTS: dict[str, tuple[Callable[[Watched, str], None], Callable[[Watched, str], object]]] = {
    "power off": (
        lambda watched, host: watched.lab.power_off(host),
        lambda watched, host: watched.boot(host),
    ),
    "unplugged": (
        lambda watched, host: watched.lab.cut(host),
        lambda watched, host: watched.lab.mend(host),
    ),
    "private link cut": (
        lambda watched, host: watched.lab.cut(host, "private", manner="silent"),
        lambda watched, host: watched.lab.mend(host),
    ),
    # Its kernel still runs, and would answer for its addresses.
    "frozen": (
        lambda watched, host: watched.lab.freeze(host),
        lambda watched, host: watched.lab.thaw(host),
    ),
    "killed daemon": (
        lambda watched, host: watched.cluster.kill(host),
        lambda watched, host: watched.cluster.start(host),
    ),
}
_IN_EVERY_RUN = {("power off", "leader"), ("private link cut", "other")}


@pytest.mark.parametrize(
    ("fault", "is_leader"),
    [
        pytest.param(
            fault,
            who == "leader",
            id=f"{fault}-{who}",
            marks=() if (fault, who) in _IN_EVERY_RUN else pytest.mark.long,
        )
        for fault in _FAULTS
        for who in ("leader", "other")
    ],
)
def test_addresses_move_and_clients_of_other_nodes_notice_nothing(
    watched: Watched, fault: str, is_leader: bool
) -> None:
    leader = watched.cluster.leader()
    victim = leader if is_leader else next(host for host in watched.lab.nodes if host != leader)
    survivor = next(host for host in watched.lab.nodes if host not in (victim, leader))
    kept = min(watched.cluster.hosted(survivor))
    lost = watched.cluster.hosted(victim)
    talk = watched.lab.path("c0", "/tmp/talk")
    talk.unlink(missing_ok=True)
    client = watched.lab.spawn("c0", [sys.executable, "-u", "-c", _TALK, kept], talk)
    wait_until("a client is connected", lambda: "." in talk.read_text(), timeout_s=10)
    begin = watched.now()
    fail, mend = _FAULTS[fault]
    fail(watched, victim)

    def is_taken() -> bool:
        others = [watched.cluster.hosted(host) for host in watched.lab.nodes if host != victim]
        return set.union(*others) == set(ADDRESSES)

    wait_until("its addresses are taken", is_taken, timeout_s=20)
    if fault == "private link cut":
        wait_until("it hears of the takeover", lambda: not watched.cluster.hosted(victim), timeout_s=20)
    said, taken = len(talk.read_text()), watched.now()
    wait_until("the client has gone on", lambda: len(talk.read_text()) > said + 10, timeout_s=10)
    watched.wait_answered(lost, after=taken)
    end = watched.now()
    assert client.poll() is None, talk.read_text()
    client.kill()
    answers = watched.arp.answers()
    for address in ADDRESSES:
        if address not in lost:
            assert longest_silence_s(answers, address, since=begin, until=end) <= DOUBLE_MAX_S, address
        assert longest_double_s(answers, address) <= DOUBLE_MAX_S, address
    mend(watched, victim)
    watched.cluster.wait_healthy()
    watched.settle()


@pytest.mark.ci
def test_a_node_that_shuts_down_hands_its_addresses_over(watched: Watched) -> None:
    victim = next(host for host in watched.lab.nodes if host != watched.cluster.leader())
    lost = watched.cluster.hosted(victim)
    watched.cluster.stop(victim)
    others = [watched.cluster.hosted(host) for host in watched.lab.nodes if host != victim]
    assert set.union(*others) == set(ADDRESSES)
    watched.wait_answered(lost, after=watched.now())
    watched.cluster.start(victim)
    watched.cluster.wait_healthy()
    watched.settle()

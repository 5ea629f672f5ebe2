# SPDX-License-Identifier: GPL-3.0-or-later
"""Public addresses on real interfaces: added, announced, removed, and gone when their daemon ends."""

from __future__ import annotations

import itertools
import mmap
import os
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Final

import pytest

from ctdbpy import syscalls
from ctdbpy.core.inputs import HostAddress, LinkState
from ctdbpy.host.ip.announcements import pack_address
from ctdbpy.host.ip.raw_packets import ArpKind
from ctdbpy.lab import Lab, wait_until
from tests.cluster import infiniband, pings
from tests.cluster.address_holder import LIMIT_S, ROOT, Holder, Talk

IPV4: Final = "10.78.0.200"
IPV6: Final = "fd00:78::200"
PORT: Final = 4450
#: The first lease outlasts a test, even on a busy machine. A test that needs its end writes a shorter one.
LONG_LEASE: Final = "lease 3600000000\n"


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab(nodes=2, clients=1) as built:
        built.run("c0", ["ip", "addr", "add", "fd00:78::101/64", "dev", "pub0", "nodad"], timeout_s=5)
        yield built


class Stage:
    """The lab, and the programs that run on its hosts until the end of a test."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.running: list[Talk] = []

    def talk(self, host: str, *words: str) -> Talk:
        """Start a program of `talker` and read its first line."""
        talk = Talk(self.lab, host, "tests.cluster.talker", *words)
        self.running.append(talk)
        return talk

    def hold(self, host: str, under: tuple[str, ...] = ()) -> Holder:
        """Start an address helper."""
        holder = Holder(self.lab, host, under)
        self.running.append(holder)
        return holder

    def run(self, host: str, command: str) -> str:
        """Run a command. Its words must not contain blanks."""
        return self.lab.run(host, command.split(), timeout_s=5).stdout

    def standing(self, host: str) -> list[str]:
        """The test's public addresses that a host has."""
        lines = self.run(host, "ip -o addr show").splitlines()
        words = [line.split()[3] for line in lines]
        return [word for word in words if word.startswith(("10.78.0.200", "10.78.1.", "fd00:78::200"))]

    def serve(self, host: str) -> Talk:
        """Start a server."""
        server = self.talk(host, "serve", str(PORT))
        assert server.hear() == "ready"
        return server

    def connect(self, server: Talk, address: str) -> tuple[Talk, int]:
        """Have the client connect. Returns its port."""
        client = self.talk("c0", "connect", address, str(PORT))
        assert server.hear() == "accepted"
        word, port = client.hear().split()
        assert word == "connected"
        return client, int(port)


@pytest.fixture
def stage(lab: Lab) -> Iterator[Stage]:
    stage = Stage(lab)
    yield stage
    for talk in stage.running:
        talk.close()
    wait_until(
        "no public address is left",
        lambda: not (stage.standing("n0") or stage.standing("n1")),
        timeout_s=LIMIT_S,
    )


@pytest.fixture
def holder(stage: Stage) -> Holder:
    return stage.hold("n0")


def place(address: str, prefix: int, interface: str = "pub0") -> HostAddress:
    return HostAddress(address, prefix, interface)


@pytest.mark.parametrize(("address", "prefix"), [(IPV4, 24), (IPV6, 64)])
def test_an_added_address_is_reported_and_answers_at_once(
    stage: Stage, holder: Holder, address: str, prefix: int
) -> None:
    holder.take(address, prefix)
    stage.run("c0", f"ping -c1 -W1 {address}")
    holder.see_until(place(address, prefix), stands=True)
    assert holder.do("put", address, str(prefix), "pub0") == "", "it stands there already"
    assert holder.do("remove", address) == ""
    holder.see_until(place(address, prefix), stands=False)
    assert holder.do("remove", address, "pub0") == "", "it stands nowhere any more"
    assert stage.standing("n0") == []


@pytest.mark.long
def test_another_machine_with_the_same_address_is_noticed(stage: Stage, holder: Holder) -> None:
    stage.run("n1", f"ip addr add {IPV4}/24 dev pub0")
    try:
        holder.take(IPV4, 24)
        while not (line := holder.hear()).startswith("duplicate "):
            pass
        assert line.split()[:2] == ["duplicate", IPV4]
        assert line.split()[2] in stage.run("n1", "ip link show pub0")
    finally:
        stage.run("n1", f"ip addr del {IPV4}/24 dev pub0")
    assert holder.do("remove", IPV4) == ""
    while not (line := holder.hear()).startswith("duplicate "):
        pass
    assert line == f"duplicate {IPV4}"


def _add_a_second_card(stage: Stage, host: str) -> None:
    """Give a host the cards mgmt0 and pub0 on one switch. Its cable becomes the uplink of a bridge in it."""
    script = f"""
        ip addr flush dev pub0; ip link set pub0 down; ip link set pub0 name uplink
        ip link add switch type bridge; ip link set uplink master switch up; ip link set switch up
        echo 8 >/proc/sys/net/ipv4/conf/switch/arp_ignore
        for card in mgmt0 pub0; do
            ip link add $card type veth peer name port-$card
            ip link set port-$card master switch up; ip link set $card up
        done
        ip addr add 10.78.0.11/24 dev mgmt0; ip addr add {stage.lab.address(host)}/24 dev pub0
    """
    stage.lab.run(host, ["sh", "-ec", script], timeout_s=LIMIT_S)
    wait_until("its cards work", lambda: _answers(stage, stage.lab.address(host)), timeout_s=LIMIT_S)


@pytest.mark.long
def test_an_address_answers_although_the_route_to_its_clients_uses_another_card(stage: Stage) -> None:
    """With arp_filter = 1, only mgmt0 may answer; with arp_ignore = 1, only pub0."""
    _add_a_second_card(stage, "n0")
    stage.run("n0", "sysctl -w net.ipv4.conf.all.arp_ignore=1")
    assert stage.hold("n0").do("put", IPV4, "24", "pub0") == ""
    assert _answers(stage, IPV4)


@pytest.mark.long
def test_a_second_card_of_the_host_is_not_another_machine(stage: Stage) -> None:
    _add_a_second_card(stage, "n0")
    holder, taken = stage.hold("n0"), "10.78.0.201"
    stage.run("n1", f"ip addr add {taken}/24 dev pub0")
    # The helper asks for the address that another machine really has after the other one.
    holder.take(IPV4, 24)
    holder.take(taken, 24)
    while not (line := holder.hear()).startswith("duplicate "):
        pass
    assert line == f"duplicate {taken} {stage.run('n1', 'cat /sys/class/net/pub0/address').strip()}"


def _source(stage: Stage, host: str) -> str:
    """The address from which a host would connect to the client."""
    words = stage.run(host, "ip route get fd00:78::101").split()
    return words[words.index("src") + 1]


@pytest.mark.release
def test_a_public_ipv6_address_serves_clients_but_is_not_the_source_of_connections(stage: Stage) -> None:
    stage.run("n0", "ip addr add fd00:78::1/64 dev pub0 nodad")
    holder, server = stage.hold("n0"), stage.serve("n0")
    assert holder.do("put", IPV6, "64", "pub0") == ""
    assert _source(stage, "n0") == "fd00:78::1"
    # The address was not announced, so the client has to solicit it.
    stage.connect(server, IPV6)
    stage.run("n1", "ip addr add fd00:78::2/64 dev pub0 nodad")
    second = stage.hold("n1")
    assert holder.do("remove", IPV6) == ""
    second.take(IPV6, 64)
    card = stage.run("n1", "cat /sys/class/net/pub0/address").strip()
    # The client sends nothing now, so only the advertisement can change its entry.
    wait_until(
        "the client has heard the advertisement",
        lambda: card in stage.run("c0", f"ip neigh show {IPV6}"),
        timeout_s=LIMIT_S,
    )
    stage.connect(stage.serve("n1"), IPV6)


@pytest.mark.long
def test_without_a_fixed_ipv6_address_a_public_one_is_the_source_and_not_a_private_one(stage: Stage) -> None:
    stage.run("n0", "ip addr add fd00:77::1/64 dev priv0 nodad")
    holder = stage.hold("n0")
    for address in ("fd00:78::201", IPV6):
        assert holder.do("put", address, "64", "pub0") == ""
    assert holder.do("remove", "fd00:78::201") == ""
    assert _source(stage, "n0") == IPV6


@pytest.mark.long
@pytest.mark.parametrize(("address", "prefix"), [(IPV4, 24), (IPV6, 64)])
def test_adding_an_address_to_another_interface_moves_it(holder: Holder, address: str, prefix: int) -> None:
    assert holder.do("put", address, str(prefix), "pub0") == ""
    assert holder.do("put", address, str(prefix), "priv0") == ""
    holder.see_until(place(address, prefix, "pub0"), stands=False)
    holder.see_until(place(address, prefix, "priv0"), stands=True)
    assert holder.do("put", address, str(prefix - 1), "priv0") == ""
    holder.see_until(place(address, prefix, "priv0"), stands=False)
    holder.see_until(place(address, prefix - 1, "priv0"), stands=True)
    assert holder.do("remove", address, "pub0") == ""
    assert place(address, prefix - 1, "priv0") in holder.seen.addresses, "only that interface was meant"
    assert holder.do("remove", address, "priv0") == ""
    holder.see_until(place(address, prefix - 1, "priv0"), stands=False)


@pytest.mark.long
def test_an_interface_is_known_by_its_other_names(stage: Stage, holder: Holder) -> None:
    stage.run("n0", "ip link property add dev pub0 altname storage0")
    try:
        assert holder.do("put", IPV4, "24", "storage0") == ""
        holder.see_until(place(IPV4, 24, "pub0"), stands=True)
        assert holder.do("remove", IPV4) == ""
    finally:
        stage.run("n0", "ip link property del dev pub0 altname storage0")


def test_a_failed_order_says_why(holder: Holder) -> None:
    assert holder.do("put", IPV4, "24", "eth9") == (
        "cannot find interface 'eth9': this host has none of that name"
    )
    assert "cannot put '10.78.0.200/33' on 'pub0'" in holder.do("put", IPV4, "33", "pub0")


@pytest.mark.long
def test_other_addresses_stay_when_the_first_of_their_network_is_removed(
    stage: Stage, holder: Holder
) -> None:
    for number in range(3):
        assert holder.do("put", f"10.78.1.{number + 1}", "24", "pub0") == ""
    assert holder.do("remove", "10.78.1.1") == ""
    assert stage.standing("n0") == ["10.78.1.2/24", "10.78.1.3/24"]


@pytest.mark.long
def test_changes_by_other_programs_are_seen(stage: Stage, holder: Holder) -> None:
    stage.run("n0", f"ip addr add {IPV4}/24 dev pub0")
    holder.see_until(place(IPV4, 24), stands=True)
    assert holder.do("remove", IPV4) == ""
    holder.see_until(place(IPV4, 24), stands=False)
    assert {link.name: link.is_up for link in holder.seen.links} == {"lo": True, "priv0": True, "pub0": True}
    stage.lab.cut("n0", "public")
    try:
        while next(link for link in holder.see().links if link.name == "pub0").is_up:
            pass
    finally:
        stage.lab.mend("n0")
    while not next(link for link in holder.see().links if link.name == "pub0").is_up:
        pass


@pytest.mark.long
def test_an_address_is_announced_three_times(stage: Stage, holder: Holder) -> None:
    sniffer = stage.talk("c0", "sniff", "pub0")
    assert sniffer.hear() == "ready"
    assert holder.do("put", IPV4, "24", "pub0") == ""
    assert holder.do("put", IPV6, "64", "pub0") == ""
    holder.say(f"announce {IPV4} pub0", f"announce {IPV6} pub0")
    card = stage.run("n0", "cat /sys/class/net/pub0/address").strip().replace(":", "")
    heard: dict[str, list[float]] = {"request": [], "reply": [], "advertisement": []}
    while not all(len(times) == 3 for times in heard.values()):
        when, text = sniffer.hear().split()
        frame = bytes.fromhex(text)
        kind = _announced(frame)
        if kind:
            assert frame[6:12].hex() == card
            assert frame[22:28].hex() == card or frame[-6:].hex() == card
            heard[kind].append(float(when))
    for times in heard.values():
        gaps_s = [later - sooner for sooner, later in itertools.pairwise(times)]
        assert min(gaps_s) > 0.5, "they are spread out"
    learned = stage.run("c0", "ip neigh show dev pub0")
    assert f"{IPV4} " not in learned or card in learned.replace(":", "")


@pytest.mark.long
def test_a_container_without_raw_sockets_has_addresses_and_one_warning(stage: Stage) -> None:
    """Podman's containers have no CAP_NET_RAW."""
    holder = stage.hold("n0", ("setpriv", "--bounding-set=-net_raw"))
    assert holder.do("put", IPV4, "24", "pub0") == ""
    stage.run("c0", f"ping -c1 -W1 {IPV4}")
    holder.say(f"announce {IPV4} pub0")
    while not (line := holder.hear()).startswith("said "):
        pass
    assert "cannot announce public addresses" in line
    assert "CAP_NET_RAW" in line
    holder.say(f"announce {IPV4} pub0", f"tickle {IPV4} 445 10.78.0.101 40000", f"remove 9 {IPV4}")
    while (line := holder.hear()) != "done 9":
        assert not line.startswith("said "), "one warning is enough"


def test_an_address_on_infiniband_is_announced() -> None:
    command = ["unshare", "--net", sys.executable, "-m", "tests.cluster.infiniband"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=30, check=False)
    assert done.returncode == 0, done.stderr
    request, reply, advertisement = done.stdout.splitlines()
    card, address = infiniband.CARD.hex(), pack_address("10.9.0.3").hex()
    assert request.endswith("0020080014040001" + card + address + "00" * 20 + address)
    assert reply.endswith("0020080014040002" + (card + address) * 2)
    assert advertisement.endswith("02030000" + card)


@pytest.mark.release
def test_addresses_are_announced_when_the_carrier_returns(stage: Stage, holder: Holder) -> None:
    sniffer = stage.talk("c0", "sniff", "pub0")
    assert sniffer.hear() == "ready"
    assert holder.do("put", IPV4, "24", "pub0") == ""
    assert holder.do("put", IPV6, "64", "pub0") == ""
    stage.lab.cut("n0", "public")
    while LinkState("pub0", False) not in holder.seen.links:
        holder.see()
    stage.lab.mend("n0")
    missing = {"request", "advertisement"}
    while missing:
        missing.discard(_announced(bytes.fromhex(sniffer.hear().split()[1])))


def _announced(frame: bytes) -> str:
    """How a frame announces our addresses: "request", "reply" or "advertisement"; "" if it does not."""
    protocol = int.from_bytes(frame[12:14], "big")
    if protocol == 0x0806 and frame[28:32] == frame[38:42] == pack_address(IPV4):
        assert frame[:6] == b"\xff" * 6
        return {ArpKind.REQUEST: "request", ArpKind.REPLY: "reply"}[ArpKind(frame[21])]
    if protocol == 0x86DD and frame[54:55] == b"\x88" and frame[62:78] == pack_address(IPV6):
        assert frame[:6] == bytes.fromhex("333300000001")
        assert frame[21] == 255
        return "advertisement"
    return ""


@pytest.mark.parametrize(("address", "prefix"), [(IPV4, 24), (IPV6, 64)])
def test_after_a_tickle_the_client_notices_that_its_server_moved(
    stage: Stage, holder: Holder, address: str, prefix: int
) -> None:
    second = stage.hold("n1")
    server, client, connection = _connected_client(stage, holder, address, prefix)
    _remove_silently(holder, address)
    assert server.hear() == "ECONNABORTED"
    assert second.do("put", address, str(prefix), "pub0") == ""
    second.say(f"announce {address} pub0 {connection}")
    assert client.hear() == "ECONNRESET"


def _connected_client(stage: Stage, holder: Holder, address: str, prefix: int) -> tuple[Talk, Talk, str]:
    """Returns a server on n0, its waiting client, and their connection as the helper's lines name it."""
    # Tickles need a route to the client, also when the public address is gone.
    stage.run("n0", "ip addr add fd00:78::1/64 dev pub0 nodad")
    stage.run("n1", "ip addr add fd00:78::2/64 dev pub0 nodad")
    server = stage.serve("n0")
    holder.take(address, prefix)
    client, port = stage.connect(server, address)
    local = stage.lab.address("c0") if prefix == 24 else "fd00:78::101"
    return server, client, f"{address} {PORT} {local} {port}"


def _remove_silently(holder: Holder, address: str) -> None:
    if address == IPV6:
        # Otherwise the kernel itself resets the client, because it sends from any IPv6 address.
        assert holder.do("silence") == ""
    assert holder.do("remove", address) == ""


def _has_answered_a_tickle(stage: Stage) -> bool:
    counters = stage.run("c0", "nstat -asz TcpOutSegs").split()
    return int(counters[counters.index("TcpOutSegs") + 1]) > 2  # The handshake takes two.


@pytest.mark.parametrize("next_host", ["n0", pytest.param("n1", marks=pytest.mark.release)])
@pytest.mark.parametrize(
    ("address", "prefix"), [(IPV4, 24), pytest.param(IPV6, 64, marks=pytest.mark.release)]
)
def test_a_client_that_the_next_daemon_does_not_know_is_reset_when_its_address_is_back(
    stage: Stage, holder: Holder, address: str, prefix: int, next_host: str
) -> None:
    _server, client, _connection = _connected_client(stage, holder, address, prefix)
    _remove_silently(holder, address)
    holder.ours.shutdown(socket.SHUT_WR)
    wait_until("the client was tickled", lambda: _has_answered_a_tickle(stage), timeout_s=LIMIT_S)
    following = stage.hold(next_host)
    assert address in stage.run("c0", "ss -Htn state established"), "it could not connect again yet"
    following.take(address, prefix)
    assert client.hear() == "ECONNRESET"
    if next_host == "n1":
        stage.lab.wait_for("n0", "! pgrep -f 'helpers[.]address_helper'", timeout_s=LIMIT_S / 2)


@pytest.mark.release
@pytest.mark.parametrize(("address", "prefix"), [(IPV4, 24), (IPV6, 64)])
def test_a_helper_that_has_to_exit_resets_its_clients_without_their_address(
    stage: Stage, holder: Holder, address: str, prefix: int
) -> None:
    _server, client, _connection = _connected_client(stage, holder, address, prefix)
    _remove_silently(holder, address)
    holder.ours.shutdown(socket.SHUT_WR)
    wait_until("the client was tickled", lambda: _has_answered_a_tickle(stage), timeout_s=LIMIT_S)
    stage.run("n0", f"kill -TERM {stage.run('n0', 'pgrep -nf address_helper')}")
    stage.lab.wait_for("n0", "! pgrep -f 'helpers[.]address_helper'", timeout_s=LIMIT_S / 2)
    assert client.hear() == "ECONNRESET"


@pytest.mark.release
@pytest.mark.parametrize(("address", "prefix"), [(IPV4, 24), (IPV6, 64)])
def test_tickles_and_announcements_that_the_network_has_lost_are_repeated(
    stage: Stage, holder: Holder, address: str, prefix: int
) -> None:
    second = stage.hold("n1")
    _server, client, connection = _connected_client(stage, holder, address, prefix)
    stage.lab.cut("n0", "public", manner="silent")
    stage.lab.cut("c0", "public", manner="silent")
    assert second.do("put", address, str(prefix), "pub0") == ""
    second.say(f"announce {address} pub0 {connection}")
    # The kernel keeps the first tickles while it asks for the client's hardware address, for 3 s.
    time.sleep(8)
    stage.lab.mend("c0")
    assert client.hear() == "ECONNRESET"
    holder.process.kill()
    stage.run("n0", f"ip addr del {address}/{prefix} dev pub0")


@pytest.mark.release
@pytest.mark.parametrize("end", ["resume", f"remove 9 {IPV4}"])
def test_a_client_whose_reset_was_dropped_by_a_silence_is_tickled_afterwards(
    stage: Stage, holder: Holder, end: str
) -> None:
    server, client, _connection = _connected_client(stage, holder, IPV4, 24)
    assert holder.do("silence") == ""
    assert holder.do("probe", IPV4, "pub0") == "", "a second request, so that the first is quite done"
    holder.say(f"kill {IPV4}")
    assert server.hear() == "ECONNABORTED"
    holder.say(end)
    if end != "resume":
        assert holder.done(9) == ""
        stage.hold("n1").take(IPV4, 24)
    assert client.hear() == "ECONNRESET"


@pytest.mark.long
@pytest.mark.parametrize(("address", "prefix"), [(IPV4, 24), (IPV6, 64)])
def test_killed_connections_are_reset_on_both_ends_and_the_listener_continues(
    stage: Stage, holder: Holder, address: str, prefix: int
) -> None:
    server = stage.serve("n0")
    holder.take(address, prefix)
    client, _port = stage.connect(server, address)
    holder.say(f"kill {address}")
    assert server.hear() == "ECONNABORTED"
    assert client.hear() == "ECONNRESET"
    stage.connect(server, address)


@pytest.mark.long
@pytest.mark.parametrize(("address", "prefix"), [(IPV4, 24), (IPV6, 64)])
def test_packets_reset_both_ends_if_the_kernel_cannot(
    stage: Stage, holder: Holder, address: str, prefix: int
) -> None:
    server = stage.serve("n0")
    holder.take(address, prefix)
    client, _port = stage.connect(server, address)
    assert stage.talk("n0", "reset", address).hear() == "reset 1"
    assert client.hear() == "ECONNRESET"
    assert server.hear() == "ECONNRESET"


@pytest.mark.long
def test_an_address_of_the_host_keeps_its_connections(stage: Stage, holder: Holder) -> None:
    server = stage.serve("n0")
    holder.take(IPV4, 24)
    other, _port = stage.connect(server, stage.lab.address("n0"))
    holder.say(f"kill {IPV4}")
    assert holder.do("remove", IPV4) == ""
    other.process.kill()
    assert server.hear() == "closed"


def test_addresses_of_a_killed_daemon_are_removed(stage: Stage) -> None:
    watcher = stage.hold("n0")
    places = [f"10.78.1.{number + 1}" for number in range(100)]
    daemon = stage.talk("n0", "hold", *(word for each in places for word in (each, "24", "pub0")))
    assert daemon.hear().startswith("held")
    watcher.see_until(place(places[-1], 24), stands=True)
    daemon.process.kill()
    while any(each.address in places for each in watcher.see().addresses):
        pass


@pytest.mark.long
def test_a_new_helper_takes_over_the_addresses_of_a_killed_one(stage: Stage) -> None:
    daemon = stage.talk("n0", "hold", IPV4, "24", "pub0", IPV6, "64", "pub0")
    first = daemon.hear().split()[1]
    stage.run("n0", f"kill -KILL {first}")
    second = daemon.hear().split()[1]
    assert second != first
    assert stage.standing("n0") == [f"{IPV4}/24", f"{IPV6}/64"]
    daemon.process.kill()
    # The stage waits until the addresses are gone.


@pytest.mark.long
def test_addresses_are_silent_from_the_end_of_the_lease_until_the_daemon_resumes_them(stage: Stage) -> None:
    """The daemon does nothing meanwhile. The guard has written until when the node may serve."""
    holder = stage.hold("n0")
    page_fd = syscalls.memfd_create("lease")
    os.ftruncate(page_fd, mmap.PAGESIZE)
    with mmap.mmap(page_fd, mmap.PAGESIZE) as page:
        shortened = os.eventfd(0)
        socket.send_fds(holder.ours, [LONG_LEASE.encode()], [page_fd, shortened])
        os.close(page_fd)
        holder.take(IPV4, 24)
        holder.take(IPV6, 64)
        _hold_until(page, time.clock_gettime(time.CLOCK_BOOTTIME) + 0.4)
        os.eventfd_write(shortened, 1)
        holder.hear_until("silenced")
        assert (_hold_until_s(page) - time.clock_gettime(time.CLOCK_BOOTTIME)) < 0
        assert "the lease is over" in holder.do("put", "10.78.1.1", "24", "pub0")
        _hold_until(page, time.clock_gettime(time.CLOCK_BOOTTIME) + 60)
        # A firewall is reloaded.
        stage.run("n0", "nft flush ruleset")
        wait_until(
            "the rules are back", lambda: IPV6 in stage.run("n0", "nft list ruleset"), timeout_s=LIMIT_S
        )
        assert stage.standing("n0") == [f"{IPV4}/24", f"{IPV6}/64"]
        assert [_answers(stage, each) for each in (IPV4, IPV6)] == [False, False]
        holder.say("resume", f"announce {IPV4} pub0", f"announce {IPV6} pub0")
        stage.run("c0", "ip neigh flush dev pub0")
        assert [_answers(stage, each) for each in (IPV4, IPV6)] == [True, True]
        # A lease of a minute is withdrawn: other nodes may take over at once.
        _hold_until(page, 0.000001)
        os.eventfd_write(shortened, 1)
        holder.hear_until("silenced")
        assert not _answers(stage, IPV4)
        os.close(shortened)


@pytest.mark.parametrize(("address", "prefix"), [(IPV4, 24), (IPV6, 64)])
def test_a_silent_host_drops_an_address_that_another_one_announces(
    stage: Stage, holder: Holder, address: str, prefix: int
) -> None:
    server = stage.serve("n0")
    # Tickles need a route to the client, also when the public address is gone.
    stage.run("n0", "ip addr add fd00:78::1/64 dev pub0 nodad")
    holder.take(address, prefix)
    client, _port = stage.connect(server, address)
    assert holder.do("silence") == ""
    stage.hold("n1").take(address, prefix)
    holder.hear_until(f"silenced another host has taken over {address}")
    assert server.hear() == "ECONNABORTED"
    assert client.hear() == "ECONNRESET"
    assert stage.standing("n0") == []


@pytest.mark.long
@pytest.mark.parametrize("lease_s", [0.4, None], ids=["lease", "no lease"])
def test_a_paused_host_uses_no_address_after_its_lease(stage: Stage, lease_s: float | None) -> None:
    holder = stage.hold("n0")
    server = stage.serve("n0")
    page_fd = syscalls.memfd_create("lease")
    os.ftruncate(page_fd, mmap.PAGESIZE)
    with mmap.mmap(page_fd, mmap.PAGESIZE) as page:
        shortened = os.eventfd(0)
        wanted = b"lease -\n" if lease_s is None else LONG_LEASE.encode()
        socket.send_fds(holder.ours, [wanted], [page_fd, shortened])
        os.close(page_fd)
        holder.take(IPV4, 24)
        holder.take(IPV6, 64)
        client, _port = stage.connect(server, IPV4)
        stage.run("c0", "ip neigh flush dev pub0")
        if lease_s is not None:
            # The lease is renewed until the host is paused, so that the addresses certainly answer before.
            _hold_until(page, time.clock_gettime(time.CLOCK_BOOTTIME) + 60)
        assert [_answers(stage, each) for each in (IPV4, IPV6)] == [True, True]
        if lease_s is not None:
            _hold_until(page, time.clock_gettime(time.CLOCK_BOOTTIME) + lease_s)
            os.eventfd_write(shortened, 1)
        for _ in range(2):
            # The helper checks the lease between two orders.
            assert holder.do("remove", "10.78.1.1") == ""
        stage.lab.freeze("n0")
        try:
            time.sleep((lease_s or 0.4) + 0.1)
            stage.run("c0", "ip neigh flush dev pub0")
            is_used = lease_s is None
            assert [_answers(stage, each) for each in (IPV4, IPV6)] == [is_used, is_used]
            assert _answers(stage, stage.lab.address("n0")), "what is not public is not concerned"
        finally:
            stage.lab.thaw("n0")
        if lease_s is not None:
            holder.hear_until("silenced")
            _hold_until(page, time.clock_gettime(time.CLOCK_BOOTTIME) + 60)
            holder.say("resume")
            holder.take(IPV4, 24)
            assert _answers(stage, IPV4)
        client.process.kill()
        os.close(shortened)


@pytest.mark.parametrize("cause", ["an order", "the end of the lease"])
def test_with_reset_first_clients_are_reset_before_their_address_is_silent(stage: Stage, cause: str) -> None:
    holder, server = stage.hold("n0"), stage.serve("n0")
    page_fd, shortened = syscalls.memfd_create("lease"), os.eventfd(0)
    os.ftruncate(page_fd, mmap.PAGESIZE)
    with mmap.mmap(page_fd, mmap.PAGESIZE) as page:
        # The resets have 30 ms, so the helper needs the priority that the daemon gives it.
        socket.send_fds(
            holder.ours, [f"{LONG_LEASE}reset_first 1\npriority\n".encode()], [page_fd, shortened]
        )
        os.close(page_fd)
        holder.take(IPV4, 24)
        client, _port = stage.connect(server, IPV4)
        if cause == "an order":
            assert holder.do("silence") == ""
        else:
            _hold_until(page, time.clock_gettime(time.CLOCK_BOOTTIME) + 0.4)
            os.eventfd_write(shortened, 1)
            holder.hear_until("silenced")
        os.close(shortened)
        assert client.hear() == "ECONNRESET"
        assert not _answers(stage, IPV4)


def _leased_holder(stage: Stage, owner: str) -> Holder:
    """A helper on n0 whose lease does not end."""
    holder = stage.hold("n0")
    page_fd, shortened = syscalls.memfd_create("lease"), os.eventfd(0)
    os.ftruncate(page_fd, mmap.PAGESIZE)
    socket.send_fds(holder.ours, [f"owner {owner}\n{LONG_LEASE}".encode()], [page_fd, shortened])
    os.close(page_fd)
    os.close(shortened)
    return holder


def _wait_for_filter(holder: Holder) -> None:
    """The helper updates the packet filter between two requests. Removing its rules takes two updates."""
    for _ in range(3):
        assert holder.do("remove", "10.78.1.1") == ""


@pytest.mark.release
def test_nodes_of_two_clusters_on_one_host_silence_only_their_own_addresses(stage: Stage) -> None:
    addresses = (IPV4, "10.78.0.201")
    holders = []
    for owner, address in zip(("a", "b"), addresses, strict=True):
        holders.append(_leased_holder(stage, owner))
        holders[-1].take(address, 24)
        _wait_for_filter(holders[-1])
    for silent in holders:
        assert silent.do("silence") == ""
        assert [_answers(stage, each) for each in addresses] == [each is not silent for each in holders]
        silent.say("resume")
        _wait_for_filter(silent)
        stage.run("c0", "ip neigh flush dev pub0")
    for holder, left in zip(holders, (True, False), strict=True):
        holder.say("lease -")
        _wait_for_filter(holder)
        rules = stage.run("n0", "nft list ruleset")
        assert (addresses[1] in rules, "ctdbpy" in rules, IPV4 in rules) == (left, left, False)


@pytest.mark.release
def test_silence_holds_until_the_helper_has_restored_what_a_firewall_has_flushed(stage: Stage) -> None:
    holder = _leased_holder(stage, "a")
    holder.take(IPV4, 24)
    holder.take(IPV6, 64)
    stage.run("c0", "ip neigh flush dev pub0")
    assert [_answers(stage, each) for each in (IPV4, IPV6)] == [True, True]
    assert holder.do("silence") == ""
    helper = stage.run("n0", "pgrep -nf address_helper")
    stage.run("n0", f"kill -STOP {helper}")
    try:
        stage.run("n0", "nft flush ruleset")
        assert [_answers(stage, each) for each in (IPV4, IPV6)] == [False, False]
    finally:
        stage.run("n0", f"kill -CONT {helper}")
    stage.lab.wait_for("n0", f"nft list table arp ctdbpy | grep {IPV4}", timeout_s=LIMIT_S)
    holder.say("resume")
    _wait_for_filter(holder)
    stage.run("c0", "ip neigh flush dev pub0")
    assert [_answers(stage, each) for each in (IPV4, IPV6)] == [True, True]


@pytest.mark.release
@pytest.mark.parametrize("flush", ["flush ruleset", ""])
def test_a_saved_ruleset_loads_and_neither_begins_nor_ends_a_silence(stage: Stage, flush: str) -> None:
    def answers_after_loading(rules: str) -> bool:
        _wait_for_filter(holder)
        stage.lab.run("n0", ["nft", "-f", "-"], input=f"{flush}\n{rules}\n", timeout_s=LIMIT_S)
        _wait_for_filter(holder)
        stage.run("c0", "ip neigh flush dev pub0")
        return _answers(stage, IPV4)

    holder = _leased_holder(stage, "a")
    holder.take(IPV4, 24)
    _wait_for_filter(holder)
    serving = stage.run("n0", "nft list ruleset")
    assert holder.do("silence") == ""
    silent = stage.run("n0", "nft list ruleset")
    assert not answers_after_loading(serving)
    assert "lladdr" not in stage.run("c0", f"ip neigh show {IPV4}")
    holder.say("resume")
    assert answers_after_loading(silent)
    assert answers_after_loading(silent.replace("_a ", "_other_node "))
    holder.say("lease -")
    assert answers_after_loading(silent)
    stage.run("n0", "nft flush ruleset")


@pytest.mark.parametrize("has_lease", [True, False])
def test_rules_that_an_earlier_release_has_left_drop_no_packet_of_a_new_helper(
    stage: Stage, has_lease: bool
) -> None:
    rules = f"""
        table inet ctdbpy {{
            set held4 {{ type ipv4_addr; elements = {{ 10.78.0.9, 10.78.0.10, 10.78.0.11, {IPV4} }}; }}
            chain in {{ type filter hook input priority -400; ip daddr @held4 drop; }}
        }}
    """
    stage.lab.run("n0", ["nft", "-f", "-"], input=rules, timeout_s=LIMIT_S)
    holder = _leased_holder(stage, "a") if has_lease else stage.hold("n0")
    holder.take(IPV4, 24)
    _wait_for_filter(holder)
    assert _answers(stage, IPV4)
    assert "10.78.0.9" in stage.run("n0", "nft list ruleset"), "another cluster may need that rule"
    stage.run("n0", "nft flush ruleset")


def test_a_probe_shows_whether_an_interface_accepts_addresses_and_leaves_none(stage: Stage) -> None:
    holder = stage.hold("n0")
    before = stage.run("n0", "ip -brief address show dev pub0")
    assert [holder.do("probe", each, "pub0") for each in (IPV4, IPV6)] == ["", ""]
    assert stage.run("n0", "ip -brief address show dev pub0") == before
    stage.lab.shell("n0", "ip link add v0 type veth; echo 1 >/proc/sys/net/ipv6/conf/v0/disable_ipv6")
    results = [holder.do("probe", each, "v0") for each in (IPV4, IPV6)]
    stage.run("n0", "ip link del v0")
    assert results == ["", "cannot put an address on 'v0': Permission denied"]


@pytest.mark.long
def test_addresses_of_a_killed_helper_are_not_used_after_its_lease(stage: Stage) -> None:
    """The daemon was killed, too, so no process removes the addresses."""
    killed = stage.hold("n0")
    page_fd = syscalls.memfd_create("lease")
    os.ftruncate(page_fd, mmap.PAGESIZE)
    with mmap.mmap(page_fd, mmap.PAGESIZE) as page:
        shortened = os.eventfd(0)
        _hold_until(page, time.clock_gettime(time.CLOCK_BOOTTIME) + 60)
        socket.send_fds(killed.ours, [LONG_LEASE.encode()], [page_fd, shortened])
        os.close(page_fd)
        killed.take(IPV4, 24)
        killed.take(IPV6, 64)
        stage.run("c0", "ip neigh flush dev pub0")
        assert [_answers(stage, each) for each in (IPV4, IPV6)] == [True, True]
        _hold_until(page, time.clock_gettime(time.CLOCK_BOOTTIME) + 5)
        os.eventfd_write(shortened, 1)
        assert killed.do("remove", "10.78.1.1") == ""
        stage.run("n0", "nft flush ruleset")
        _hold_until(page, time.clock_gettime(time.CLOCK_BOOTTIME) + 0.4)
        os.eventfd_write(shortened, 1)
        for _ in range(2):
            assert killed.do("remove", "10.78.1.1") == ""
        killed.process.kill()
        os.close(shortened)
    time.sleep(0.5)
    stage.run("c0", "ip neigh flush dev pub0")
    assert stage.standing("n0") == [f"{IPV4}/24", f"{IPV6}/64"]
    assert [_answers(stage, each) for each in (IPV4, IPV6)] == [False, False]
    assert _answers(stage, stage.lab.address("n0")), "what is not public is not concerned"
    later = stage.hold("n0")
    later.say("lease -")
    later.take(IPV4, 24)
    later.take(IPV6, 64)
    assert [_answers(stage, each) for each in (IPV4, IPV6)] == [True, True]


def _answers(stage: Stage, address: str) -> bool:
    """Whether the client's pings are answered."""
    return pings.reaches(stage.lab, "c0", address, count=3)


def _hold_until(page: mmap.mmap, when_s: float) -> None:
    struct.pack_into("=q", page, 24, int(when_s * 1_000_000))


def _hold_until_s(page: mmap.mmap) -> float:
    return float(struct.unpack_from("=q", page, 24)[0]) / 1_000_000

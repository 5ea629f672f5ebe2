# SPDX-License-Identifier: GPL-3.0-or-later
"""iSCSI through public addresses of a real cluster, as an initiator on the public network sees it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Final

import pytest

from ctdbpy.config.services.iscsi_targets import parse
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.servers.iscsi import stgt
from ctdbpy.wire.controls import Control
from tests.cluster.initiators import INITIATOR, Initiator, target_of
from tests.cluster.iscsi_disks import DISK_BYTES, LIMIT_S, Disks

pytestmark = pytest.mark.timeout(600)

IPV6_ADDRESS: Final = "fd00:78::203"
ANOTHER: Final = "iqn.2026-11.com.example:another"
DECLARATION: Final = f"""\
targets:
- name: {{name}}
  address: {{address}}
  initiators: [{INITIATOR}]
  luns:
  - number: 1
    file: {{file}}
"""


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab(nodes=1, clients=1) as lab:
        yield lab


@pytest.fixture
def bed() -> Iterator[Bed]:
    with Bed(3, []) as bed:
        yield bed


@pytest.fixture
def disks(bed: Bed) -> Iterator[Disks]:
    with closing(Disks(bed)) as disks:
        yield disks


def settle(disks: Disks, address: str) -> None:
    """Wait until all nodes are healthy and have addresses, and one serves this one."""
    bed = disks.bed
    bed.lab.wait_for("n0", "ctdb nodestatus all")
    wait_until(
        "each node has its share of the addresses",
        lambda: {disks.host_of(each) for each in (address, *bed.addresses)} == set(bed.lab.nodes),
        timeout_s=LIMIT_S,
    )
    disks.wait_served(address)


def add_ipv6_address(bed: Bed) -> str:
    for number, host in enumerate([*bed.lab.nodes, "c0"], 1):
        bed.lab.shell(host, f"ip address add fd00:78::{number}/64 dev pub0 nodad")
    bed.ctl(f"ip add {IPV6_ADDRESS}/64")
    return IPV6_ADDRESS


@pytest.mark.release
def test_acknowledged_writes_survive_the_node_and_other_initiators_notice_nothing(
    bed: Bed, disks: Disks
) -> None:
    address, other = bed.addresses[:2]
    host = disks.add(address)
    assert disks.add(other) != host
    writer, bystander = disks.initiator(address), disks.initiator(other)
    identity = writer.ask("identity")
    assert writer.ask("cache") == "cache 0"
    bystander.say("fill 200")
    bystander.hear_writes(50)
    writer.say("fill 200")
    writer.hear_writes(50)
    bed.lab.power_off(host)
    writer.hear_again()
    writer.stop()
    bystander.hear_writes(50)
    bystander.stop()
    assert bystander.again == []
    assert writer.ask("verify") == "done"
    assert writer.ask("identity") == identity
    assert bystander.ask("verify") == "done"
    bed.boot(host)
    settle(disks, address)


@pytest.mark.long
def test_a_paused_host_keeps_its_luns_until_it_has_stopped_serving_them(bed: Bed, disks: Disks) -> None:
    address = bed.addresses[0]
    host = disks.add(address)
    writer = disks.writer(address)
    bed.lab.freeze(host)
    try:
        asked = next(each for each in bed.lab.nodes if each != host)
        wait_until("the address has moved", lambda: disks.host_of(address, asked) != host, timeout_s=LIMIT_S)
        successor = disks.host_of(address, asked)
        wait_until(
            "the successor waits",
            lambda: disks.post(successor, address).get("phase") == "waiting",
            timeout_s=LIMIT_S,
        )
        assert f"waits for '/cluster/disks/{address}'" in bed.cluster.log(successor).read_text()
        # The paused tgtd could write as soon as it continues, so no other tgtd may have the file open as a
        # disk.
        assert disks.file(address).name not in " ".join(open_files(disks, successor))
    finally:
        bed.lab.thaw(host)
    writer.hear_again()
    writer.stop()
    assert writer.ask("verify") == "done"
    settle(disks, address)


def open_files(disks: Disks, host: str) -> list[str]:
    """The files that the tgtds of a node have open."""
    pids = disks.tgtds(host)
    files = [f"/proc/{pid}/fd" for pid in pids]
    return disks.lab.run(host, ["ls", "-l", *files], timeout_s=20, check=False).stdout.split() if pids else []


@pytest.mark.long
def test_moving_one_address_does_not_disturb_another(bed: Bed, disks: Disks) -> None:
    neighbour, address = bed.addresses[:2]
    host, before = disks.add(neighbour), disks.add(address)
    assert host != before, "three addresses on three nodes"
    bystander, writer = disks.initiator(neighbour), disks.initiator(address)
    for initiator in (bystander, writer):
        initiator.say("fill 200")
    for goal in (host, before):
        bed.ctl(f"ip move {address} {goal[1:]}")
        assert disks.wait_served(address) == goal
        writer.hear_again()
    for initiator in (bystander, writer):
        initiator.hear_writes(50)
        initiator.stop()
        assert initiator.ask("verify") == "done"
    assert bystander.again == []


@pytest.mark.long
def test_an_address_that_is_removed_and_put_back_costs_no_session(bed: Bed, disks: Disks) -> None:
    address = bed.addresses[0]
    host = disks.add(address)
    writer, tgtds = disks.writer(address), disks.tgtds(host)
    # The pause makes sure that the supervisor sees the address missing.
    daemon = bed.cluster.pid(host)
    remove = f"ip address del {address}/24 dev pub0"
    bed.lab.shell(host, f"kill -STOP {daemon}; {remove}; sleep 0.3; kill -CONT {daemon}")
    bed.lab.wait_for(host, f"ip address show pub0 | grep -F {address}/")
    writer.hear_writes(50)
    writer.stop()
    assert writer.ask("verify") == "done"
    assert (disks.tgtds(host), writer.again) == (tgtds, [])


@pytest.mark.long
def test_a_node_with_an_initiator_is_drained(bed: Bed, disks: Disks) -> None:
    address = bed.addresses[0]
    host = disks.add(address)
    writer = disks.writer(address)
    assert bed.ctl("node drain --wait --yes", host) == f"node {host[1:]} ({host}) is out of service\n"
    writer.hear_again()
    writer.stop()
    assert writer.ask("verify") == "done"


@pytest.mark.long
def test_a_killed_daemon_takes_its_tgtds_with_it(bed: Bed, disks: Disks) -> None:
    address = add_ipv6_address(bed)
    host = disks.add(address)
    writer = disks.writer(address)
    # The unit must not restart the daemon yet, because a new one would end the tgtds, too.
    unit = bed.lab.shell(host, f"ps -o ppid= -p {bed.cluster.pid(host)}").strip()
    bed.lab.shell(host, f"kill -STOP {unit}")
    bed.cluster.kill(host)
    wait_until("the node serves nothing", lambda: not disks.tgtds(host), timeout_s=LIMIT_S)
    writer.hear_again()
    writer.stop()
    assert writer.ask("verify") == "done"
    bed.lab.shell(host, f"kill -CONT {unit}")
    settle(disks, address)


@pytest.mark.long
def test_a_tgtd_that_dies_is_restarted_on_its_node(bed: Bed, disks: Disks) -> None:
    address = bed.addresses[0]
    host = disks.add(address)
    writer = disks.writer(address)
    bed.lab.run(host, ["kill", "-KILL", str(disks.post(host, address)["pid"])], timeout_s=20)
    writer.hear_again()
    writer.stop()
    assert disks.wait_served(address) == host
    assert writer.ask("verify") == "done"


@pytest.mark.long
def test_a_tgtd_that_is_killed_for_a_dead_mount_comes_back(bed: Bed, disks: Disks) -> None:
    address = bed.addresses[0]
    host = disks.add(address)
    pid = disks.post(host, address)["pid"]
    bed.lab.shell(host, f"ctdb event run 30 legacy storagelost; ! ps -o stat= -p {pid} | grep -v Z")
    bed.lab.wait_for(host, "ctdb event run 30 legacy monitor")
    assert disks.wait_served(address) == host
    assert disks.initiator(address).ask("verify") == "done"


@pytest.mark.long
def test_a_tgtd_that_cannot_be_restarted_loses_its_address_before_the_next_check(
    bed: Bed, disks: Disks
) -> None:
    address = bed.addresses[0]
    host = disks.add(address)
    bed.cluster.tool(host, "setvar", "MonitorInterval", "3600")
    with bed.cluster.connect(host) as daemon:
        for _ in range(9):  # Each check doubles the time to the next one.
            daemon.ask(Control.CHECK_HEALTH)
    bed.lab.shell(host, "mount --bind /bin/false $(command -v tgtd)")
    bed.lab.run(host, ["kill", "-KILL", str(disks.post(host, address)["pid"])], timeout_s=20)
    disks.wait_served(address, but=host)


@pytest.mark.long
def test_a_tgtd_that_hangs_loses_its_address_and_is_ended_first(bed: Bed, disks: Disks) -> None:
    address = bed.addresses[0]
    host = disks.add(address)
    writer = disks.writer(address)
    pid = disks.post(host, address)["pid"]
    bed.lab.run(host, ["kill", "-STOP", str(pid)], timeout_s=20)
    disks.wait_served(address, but=host)
    assert pid not in disks.tgtds(host)
    assert f"cannot reach the tgtd of '{address}:3260': no answer" in bed.cluster.log(host).read_text()
    writer.hear_again()
    writer.stop()
    assert writer.ask("verify") == "done"
    settle(disks, address)


@pytest.mark.long
def test_on_a_full_file_system_writes_fail_and_are_never_acknowledged(lab: Lab) -> None:
    """This is about the options that the nodes give tgtd, so it needs no cluster."""
    address = lab.address("n0")
    prepare = (
        "mkdir /tmp/small && mount -t tmpfs -o size=128k small /tmp/small && truncate -s 1M /tmp/small/disk"
    )
    lab.run("n0", ["sh", "-c", prepare], timeout_s=20)
    text = DECLARATION.format(name=target_of(address), address=address, file="/tmp/small/disk")
    environ = {stgt.SOCKET_VARIABLE: "/tmp/small-tgtd"}
    tgtd = lab.spawn("n0", stgt.TGTD_ARGV, lab.path("n0", "/tmp/tgtd.log"), env=environ)

    def told(argv: list[str]) -> bool:
        return lab.run("n0", argv, timeout_s=20, env=environ, check=False).returncode == 0

    wait_until("tgtd listens", lambda: told(stgt.ping()), timeout_s=LIMIT_S)
    assert all(told(argv) for argv in stgt.configure(address, parse(text, "here").targets))
    initiator = Initiator(lab, address)
    try:
        assert initiator.ask("login").startswith("in ")
        assert initiator.ask("write 0 100 full") == "done"
        assert initiator.ask("write 1000 500 full").startswith("failed status 2 key 3"), "a medium error"
        assert initiator.ask("read 0 100 full") == "done"
    finally:
        initiator.close()
        tgtd.kill()


@pytest.mark.long
def test_reservations_are_lost_in_a_move_and_initiators_are_told(bed: Bed, disks: Disks) -> None:
    """The target is declared by hand."""
    address = bed.addresses[0]
    disks.file(address).parent.mkdir()
    disks.file(address).write_bytes(bytes(DISK_BYTES))
    text = DECLARATION.format(name=target_of(address), address=address, file=f"/cluster/disks/{address}")
    text = text.replace(f"[{INITIATOR}]", "[any]\n  reservations: lost")
    for each in bed.lab.nodes:
        bed.lab.path(each, "/etc/ctdb/iscsi.yaml").write_text(text, encoding="utf-8")
        bed.ctl("script enable 70.iscsi", each)
    bed.ctl("ip distribute")
    host = disks.wait_served(address)
    initiator = disks.initiator(address, ANOTHER)
    assert initiator.ask("reserve aptpl").startswith("failed"), "it would be promised to survive a power cut"
    assert initiator.ask("reserve") == "done"
    assert initiator.ask("keys") == "keys 1"
    bed.ctl(f"node disable {host[1:]} --yes")
    disks.wait_served(address, but=host)
    while not initiator.ask("login").startswith("in "):
        pass
    assert initiator.ask("keys") == "keys 0"
    assert "attention 0x2900" in initiator.heard, "the initiator was told"
    bed.ctl(f"node resume {host[1:]}")
    settle(disks, address)


@pytest.mark.long
def test_adding_a_lun_keeps_sessions_and_reservations(bed: Bed, disks: Disks) -> None:
    address = add_ipv6_address(bed)
    host = disks.add(address, "--initiator any --reservations-lost")
    owner, other = disks.initiator(address), disks.initiator(address, ANOTHER)
    assert owner.ask("reserve") == "done"
    conflict = other.ask("write 0 1 other")
    assert conflict.startswith("failed status 24"), "RESERVATION CONFLICT"
    bed.ctl(f"lun add {target_of(address)} /cluster/disks/added --size {DISK_BYTES}")
    wait_until("the new LUN is served", lambda: owner.ask("lun 2") == "done", timeout_s=LIMIT_S)
    assert owner.ask("write 0 1 new") == "done"
    assert disks.file("added").read_bytes().startswith(b"new")
    assert other.ask("write 0 1 other") == conflict
    assert owner.ask("lun 1") == "done"
    assert owner.ask("keys") == "keys 1"
    assert owner.again == other.again == []
    # Any event of the daemon cancels this one.
    bed.lab.wait_for(host, "ctdb event run 30 legacy monitor")
    bed.ctl(f"node disable {host[1:]} --yes")
    disks.wait_served(address, but=host)

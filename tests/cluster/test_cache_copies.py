# SPDX-License-Identifier: GPL-3.0-or-later
"""On a long line with losses, the cache sends the packets of small writes twice."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

import pytest

from ctdbpy.lab import Lab
from tests.cluster.cache_stage import LIMIT_S, OFFICE, SERVER, SHARE, Stage

SIZE = 100_000
WRITE = """
import pathlib, random, sys
pathlib.Path(sys.argv[1]).write_bytes(random.Random(sys.argv[1]).randbytes(int(sys.argv[2])))
"""
#: Drops one packet: the next call that arrives.
LOSE_ONE = """
add table inet loss; flush table inet loss; add chain inet loss in { type filter hook input priority 0; }
add rule inet loss in tcp dport 2049 meta length > 120 limit rate 1/day burst 1 packets drop
"""


@pytest.fixture
def stage() -> Iterator[Stage]:
    with Lab(nodes=1, clients=1) as lab:
        for number, host in enumerate((SERVER, OFFICE), 1):
            add = ["ip", "address", "add", f"fd00:22::{number}/64", "dev", "pub0", "nodad"]
            lab.run(host, add, timeout_s=LIMIT_S)
        stage = Stage(lab)
        stage.start_server()
        lab.delay(OFFICE, 60, side="public")
        yield stage


def _lose_a_packet(stage: Stage) -> None:
    stage.lab.run(SERVER, ["nft", LOSE_ONE], timeout_s=LIMIT_S)
    stage.sh("touch .")


def _write(stage: Stage, name: str) -> float:
    """Write a file, and check it at the main site. Returns how many bytes the cache has copied for it."""
    before = stage.status()["copied_bytes"]
    stage.run(WRITE, name, str(SIZE))
    assert (stage.share / name).read_bytes() == Random(name).randbytes(SIZE)
    return float(stage.status()["copied_bytes"] - before)


def _duplicates(stage: Stage) -> int:
    """How many valid packets the server's TCP has got a second time."""
    said = stage.lab.run(SERVER, ["nstat", "-asz", "TcpExtTCPDSACKOldSent"], timeout_s=LIMIT_S).stdout
    return int(said.split()[-2])


@pytest.mark.parametrize(
    "source", ["", pytest.param(f"[fd00:22::1]:{SHARE}", marks=pytest.mark.long)], ids=["IPv4", "IPv6"]
)
def test_after_a_loss_the_servers_tcp_gets_each_packet_of_a_write_twice(stage: Stage, source: str) -> None:
    with stage.mounted(source=source, cache=f"/tmp/cache-{len(source)}"):
        _lose_a_packet(stage)
        before = _duplicates(stage)
        assert _write(stage, f"twice-{len(source)}") > SIZE / 2
        assert _duplicates(stage) - before > 10


@pytest.mark.long
def test_an_option_forbids_copies(stage: Stage) -> None:
    with stage.mounted("--no-packet-copies"):
        _lose_a_packet(stage)
        assert _write(stage, "once") == 0


@pytest.mark.long
def test_copies_end_on_a_narrow_line(stage: Stage) -> None:
    with stage.mounted():
        _lose_a_packet(stage)
        stage.sh("tc qdisc add dev pub0 root tbf rate 2mbit burst 4k limit 1m")
        try:
            _write(stage, "first")
            _write(stage, "second")
            assert _write(stage, "third") == 0
        finally:
            stage.sh("tc qdisc delete dev pub0 root")

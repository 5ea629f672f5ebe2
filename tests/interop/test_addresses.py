# SPDX-License-Identifier: GPL-3.0-or-later
"""Public addresses with Debian's tool and scripts: three nodes of ours beside three of Debian's."""

from __future__ import annotations

import contextlib

import pytest

from tests.interop.conftest import pair_of
from tests.interop.masks import check_same, masked

ADDRESSES = [f"10.78.0.{number}" for number in range(200, 206)]
ONE, TWO = ADDRESSES[0], ADDRESSES[1]
HERE = "ip -o -4 addr show dev pub0 | awk '{print $4}' | sort"
ALL = "ctdb ip all"

pytestmark = pytest.mark.timeout(600)

QUESTIONS = [
    "ctdb ip",
    "ctdb -n 2 ip",
    ALL,
    "ctdb -X ip",
    "ctdb -X ip all",
    "ctdb -v ip all",
    "ctdb -X -v ip all",
    f"ctdb ipinfo {ONE}",
    f"ctdb -n 1 ipinfo {ONE}",
    "ctdb ipinfo 192.0.2.1",
    "ctdb ipinfo nonsense",
    "ctdb ifaces",
    "ctdb -X ifaces",
    "ctdb -n 2 ifaces",
    "ctdb setifacelink pub9 down",
    HERE,
]

MOVES = [
    "ctdb disable",
    ALL,
    HERE,
    "ctdb disable",
    "ctdb enable",
    ALL,
    HERE,
    "ctdb -n 2 disable",
    "ctdb -n 1 disable",
    ALL,
    HERE,
    "ctdb -n 1 enable",
    "ctdb -n 2 enable",
    "ctdb ipreallocate",
    ALL,
    "ctdb -n 1 stop",
    ALL,
    "ctdb -n 1 continue; until ctdb ip all 2>&1 | grep -q ' 1$'; do sleep 0.2; done; ctdb sync",
    ALL,
    HERE,
]

TABLES = [
    "ctdb addip 10.78.0.210/24 pub0",
    "ctdb addip 10.78.0.210/24 pub0",
    "ctdb addip 10.78.0.211 pub0",
    "ctdb sync",
    "ctdb ip",
    f"ctdb ipinfo {ONE}",
    # Debian's next run releases it, and the run after that forgets it. Ours starts the first run by itself.
    "ctdb delip 10.78.0.210",
    "ctdb sync; ctdb sync",
    "ctdb ip",
    "ctdb delip 10.78.0.210",
    "ctdb delip nonsense",
    f"sed -i '/^{TWO}/d' /etc/ctdb/public_addresses; ctdb reloadips",
    "ctdb ip",
    "ctdb ip all",
    f"echo '{TWO}/24 pub0' >> /etc/ctdb/public_addresses; ctdb reloadips all",
    "ctdb ip all",
    HERE,
]

TICKLES = [
    f"ctdb addtickle 10.78.0.99:1234 {ONE}:445",
    f"ctdb addtickle 10.78.0.99:1234 {ONE}:445",
    f"ctdb addtickle 10.78.0.99:1235 {ONE}:139",
    f"ctdb gettickles {ONE}",
    f"ctdb gettickles {ONE} 445",
    f"ctdb -X gettickles {ONE}",
    f"ctdb deltickle 10.78.0.99:1234 {ONE}:445",
    f"ctdb deltickle 10.78.0.99:1234 {ONE}:445",
    f"ctdb gettickles {ONE}",
    "ctdb gettickles 192.0.2.1",
    "ctdb addtickle 10.78.0.99:1234 192.0.2.1:445",
    f"ctdb gratarp {ONE} pub0",
]

MOVEIP = [
    f"ctdb moveip {ONE} 2",
    ALL,
    f"ctdb moveip {ONE} 0",
    ALL,
    HERE,
    f"ctdb moveip {ONE} 0",
    f"ctdb moveip {ONE} 7",
    f"ctdb moveip {ONE}",
    ALL,
]


@contextlib.contextmanager
def _trio(config):
    """Three nodes on each side, with Debian's event scripts.

    Addresses are assigned in turn, so their places do not depend on earlier events.
    """
    lines = [f"{address}/24" for address in ADDRESSES]
    with pair_of(config, 3, events=True, public_addresses=lines, tunables={"IPAllocAlgorithm": 0}) as both:
        for stand in both.running:
            stand.cluster.tool("n0", "sync")
        yield both


@pytest.fixture(scope="module")
def trio(pytestconfig):
    """For conversations that move no address."""
    with _trio(pytestconfig) as both:
        yield both


@pytest.fixture
def fresh_trio(pytestconfig):
    with _trio(pytestconfig) as both:
        yield both


@pytest.mark.release
@pytest.mark.parametrize(
    ("lines", "fixture"),
    [
        pytest.param(QUESTIONS, "trio", id="questions"),
        pytest.param(MOVES, "fresh_trio", id="moves"),
        pytest.param(TABLES, "fresh_trio", id="tables", marks=pytest.mark.long),
        pytest.param(TICKLES, "trio", id="tickles"),
        pytest.param(MOVEIP, "fresh_trio", id="moveip", marks=pytest.mark.long),
    ],
)
def test_the_tool_finds_and_moves_addresses_alike(request, transcripts, lines, fixture):
    both = request.getfixturevalue(fixture)
    check_same(*transcripts(both, lambda stand: masked(stand.converse(lines))))

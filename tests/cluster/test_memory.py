# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's memory levels off over 1,000 recoveries. `pytest -s` shows the figures."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from ctdbpy.lab import Lab
from ctdbpy.lab.services import Cluster
from tests.cluster.committer import Committers

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

ROUNDS, RECOVERIES = 10, 100
#: In the second half. Python takes memory in steps of this size.
GROWTH_MAX_KB = 1024
_ENVIRONMENT = {"PYTHONPATH": str(Path(__file__).resolve().parents[2])}
#: Before each recovery a new client does what an smbd does, with some keys that other nodes have used.
_RECOVER = """
import os, random, sys
from pathlib import Path
from ctdbpy.client import databases, records
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster
from ctdbpy.wire import addresses
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.controls import Control

for turn in range(int(sys.argv[1])):
    with Connection(Path("/run/ctdb/ctdbd.socket")) as connection:
        connection.listen(random.getrandbits(48))
        client = addresses.SockAddr("10.78.0.99", random.randrange(1024, 65536))
        for each in connection.ask(Control.GET_PUBLIC_IPS).ips:
            if each.pnn == connection.pnn:
                server = addresses.SockAddr(each.address.host, 445)
                connection.ask(Control.TCP_CLIENT, addresses.Connection(client, server))
        database = databases.attach(connection, f"volatile{turn % 2}.tdb", DbFlag(0))
        with databases.open_file(connection, database) as tdb:
            for _ in range(10):
                with records.locked(connection, tdb, database, b"%d" % random.randrange(300)) as record:
                    record.store(bytes(200))
            with records.locked(connection, tdb, database, os.urandom(16)) as record:
                record.delete()
        cluster = Cluster(connection)
        cluster.recover(cluster.leader(60))
"""


def _size(cluster, host):
    """The daemon's own memory in kB, and its descriptors."""
    script = f"cd /proc/{cluster.pid(host)}; awk '/RssAnon/ {{print $2}}' status; ls fd | wc -l"
    return tuple(map(int, cluster.lab.shell(host, script).split()))


def test_memory_levels_off_over_a_thousand_recoveries():
    with Lab(nodes=3, clients=0) as lab:
        cluster = Cluster(
            lab,
            "ctdbpy",
            public_addresses=[f"10.78.0.{200 + each}/24" for each in range(6)],
            tunables={"RecoveryBanPeriod": 1, "MonitorInterval": 1},
            secure=True,
            patient=True,
            priority=True,
        )
        cluster.configure()
        cluster.up()
        leader = cluster.leader("n0")
        follower, victim = (host for host in lab.nodes if host != leader)
        committers = Committers(cluster)
        committers.start(follower)
        sizes = {host: [_size(cluster, host)] for host in (leader, follower)}
        print("at the start, leader first:", sizes)
        for turn in range(ROUNDS):
            if turn % 2:
                cluster.tool(follower, "ban", "1")
            else:
                (cluster.kill if turn % 4 else cluster.stop)(victim)
                cluster.start(victim)
            cluster.wait_healthy()
            argv = [sys.executable, "-c", _RECOVER, str(RECOVERIES)]
            lab.run(lab.nodes[turn % 3], argv, timeout_s=600, env=_ENVIRONMENT)
            for host, series in sizes.items():
                series.append(_size(cluster, host))
            print((turn + 1) * RECOVERIES, *(series[-1] for series in sizes.values()), flush=True)
        committers.kill()
        committers.assert_none_lost(*lab.nodes)
    for series in sizes.values():
        memory_kb, descriptors = zip(*series, strict=True)
        assert memory_kb[-1] - max(memory_kb[: ROUNDS // 2 + 1]) < GROWTH_MAX_KB, sizes
        assert min(descriptors[-3:]) <= max(descriptors[: ROUNDS // 2]), sizes

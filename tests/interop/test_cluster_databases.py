# SPDX-License-Identifier: GPL-3.0-or-later
"""Databases on three nodes, step by step: every node's copy is the same as under Debian's daemon."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator

import pytest

from ctdbpy.client.connection import Connection
from ctdbpy.lab import wait_until
from ctdbpy.store.tdb import jenkins_hash
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of
from ctdbpy.wire.structures import DbVacuum
from tests.interop.conftest import Pair, pair_of
from tests.interop.masks import check_same
from tests.interop.stand import LIMIT_S, Stand

KEYS = [f"key{number}" for number in range(6)]


@pytest.fixture
def trio(pytestconfig):
    """Three nodes on each side. Each test has its own, because a recovery changes all databases."""
    with pair_of(pytestconfig, nodes=3) as both:
        yield both


@pytest.mark.release
def test_vacuuming_takes_the_same_steps_on_every_node(trio, transcripts):
    ours, debians = transcripts(trio, lambda stand: "".join(_vacuumed(stand)))
    check_same(ours, debians)
    assert "Dumped 6 record(s)" in ours, "none is gone before its time"
    assert re.findall("Dumped .*", ours)[-3:] == ["Dumped 0 record(s)"] * 3


def _vacuumed(stand: Stand) -> Iterator[str]:
    """Each node's copy after each step in which deleted records disappear."""
    database = "vacuumed.tdb"
    for host in stand.lab.nodes:
        stand.cluster.tool(host, "attach", database)
    for key in KEYS:
        stand.cluster.tool("n0", "writekey", database, key, "value")
        for host in stand.lab.nodes:
            stand.cluster.tool(host, "readkey", database, key)
    yield "$ write each key on n0, and read it on all nodes\n"
    yield from _copies(stand, database)
    for key in KEYS:
        # Not on its lmaster, which has to be told and has to fetch it.
        host = stand.lab.nodes[(jenkins_hash(key.encode()) + 1) % 3]
        stand.cluster.tool(host, "deletekey", database, key)
    yield "$ delete each key on the node after its lmaster\n"
    yield from _copies(stand, database)
    for _round in range(3):
        for host in stand.lab.nodes:
            _vacuum(stand, host, database)
            yield f"$ vacuum on {host}\n"
            yield from _copies(stand, database)


def _vacuum(stand: Stand, host: str, database: str) -> None:
    with Connection(stand.lab.path(host, "/run/ctdb/ctdbd.socket")) as connection:
        connection.ask(Control.DB_VACUUM, DbVacuum(db_id_of(database), False))


def _copies(stand: Stand, database: str) -> Iterator[str]:
    for host in stand.lab.nodes:
        said = stand.cluster.tool(host, "cattdb", database).stdout
        # On a record's way to another node, one daemon stores it once and the other twice, so its rsn grows
        # by 1 or 2.
        said = re.sub(r"^rsn: .*\n", "", said, flags=re.MULTILINE)
        # Sorted by key: the order in the file is random.
        records = re.findall(r"key\(.*?\n\n", said, re.DOTALL)
        yield f"$ {host}: ctdb cattdb {database}\n{''.join(sorted(records))}{said[sum(map(len, records)) :]}"


@pytest.mark.long
def test_a_detached_database_is_empty_when_it_is_attached_again(trio: Pair) -> None:
    for stand in trio.running:
        tool, nodes = stand.cluster.tool, stand.lab.nodes
        tool("n0", "attach", "comes.tdb")
        tool("n1", "writekey", "comes.tdb", "key", "value")
        # A recovery and a traverse, after which helpers of the daemons have the file open.
        tool("n0", "recover")
        assert "Dumped 1 records" in tool("n2", "catdb", "comes.tdb").stdout
        for host in nodes:
            tool(host, "setvar", "AllowClientDBAttach", "0")
        tool("n1", "detach", "comes.tdb")
        for host in nodes:
            assert "comes.tdb" not in tool(host, "getdbmap").stdout
            tool(host, "setvar", "AllowClientDBAttach", "1")
        tool("n0", "attach", "comes.tdb")
        assert "Dumped 0 records" in tool("n2", "catdb", "comes.tdb").stdout
        tool("n2", "writekey", "comes.tdb", "key", "again")
        assert tool("n0", "readkey", "comes.tdb", "key").stdout == "Data: size:5 ptr:[again]\n"


@pytest.mark.long
def test_a_node_without_the_lmaster_role_is_traversed_and_vacuumed(trio: Pair) -> None:
    database = "no_lmaster.tdb"
    for stand in trio.running:
        tool, nodes = stand.cluster.tool, stand.lab.nodes
        for host in nodes:
            tool(host, "attach", database)
        with _without_lmaster_role(stand, "n1"):
            for key in KEYS:
                tool("n1", "writekey", database, key, "value")
            for host in nodes:
                assert "Dumped 6 records" in tool(host, "catdb", database).stdout, host
            for key in KEYS:
                tool("n0", "deletekey", database, key)
            for host in [*nodes] * 3:
                _vacuum(stand, host, database)
            for host in nodes:
                assert "Dumped 0 record(s)" in tool(host, "cattdb", database).stdout, host


@contextlib.contextmanager
def _without_lmaster_role(stand: Stand, host: str) -> Iterator[None]:
    def set_role(role: str, lmasters: int) -> None:
        def is_recovered() -> bool:
            said = (stand.cluster.tool(each, "status").stdout for each in stand.lab.nodes)
            return all(f"Size:{lmasters}\n" in text and "Recovery mode:NORMAL" in text for text in said)

        stand.cluster.tool(host, "setlmasterrole", role)
        wait_until(f"the vnnmap has {lmasters} nodes", is_recovered, timeout_s=LIMIT_S)

    set_role("off", 2)
    try:
        yield
    finally:
        set_role("on", 3)

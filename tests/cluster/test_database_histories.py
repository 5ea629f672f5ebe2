# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's users survive restores, power cuts, foreign machines and damaged files, or are in a kept copy."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster, Samba
from tests.releases import FIRST_RELEASE, ROOT, build_release

_PERSISTENT = "/var/lib/ctdb/persistent"
_USERS = ("both", "anna", "bert")


class Pair:
    """Two nodes with the cluster lock, and the user `both`."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.cluster = Cluster(lab, "ctdbpy", scripts=["00.ctdb"], patient=True, tolerates_pauses=True)
        self.cluster.configure()
        Samba(lab).configure()
        for host in lab.nodes:
            lab.shell(host, "; ".join(f"useradd -M -u {4000 + at} {name}" for at, name in enumerate(_USERS)))
        self.start(*lab.nodes)
        self.add("n0", "both")

    def start(self, *hosts: str) -> None:
        for host in hosts:
            self.cluster.start(host)
        self.cluster.wait_healthy(hosts)

    def add(self, host: str, name: str) -> None:
        self.lab.run(host, ["smbpasswd", "-s", "-a", name], timeout_s=120, input="p\np\n")

    def users(self, host: str) -> set[str]:
        listed = self.lab.run(host, ["pdbedit", "-L"], timeout_s=120).stdout
        return {line.partition(":")[0] for line in listed.splitlines()}

    def control(self, host: str, *words: str, check: bool = True) -> str:
        return self.lab.ctdbctl(host, *words, check=check, timeout_s=120).stdout

    def says(self, host: str, words: str) -> str:
        """Wait until `status` has these words, and return it."""
        said = [""]

        def has_words() -> bool:
            said[0] = " ".join(self.control(host, "status", check=False).split())
            return words in said[0]

        wait_until(f"status says '{words}'", has_words, timeout_s=120, pause_s=0.2)
        return said[0]

    def kept(self) -> list[tuple[int, str, str]]:
        found = json.loads(self.control("n0", "--json", "db", "kept"))["kept"]
        return [(each["node"], each["database"], each["file"]) for each in found]


@pytest.fixture
def pair() -> Iterator[Pair]:
    with Lab(nodes=2, clients=0) as lab:
        yield Pair(lab)


@pytest.mark.release
def test_a_stale_node_waits_for_a_command_and_the_other_copy_is_kept_until_it_is_dismissed(
    pair: Pair,
) -> None:
    pair.cluster.stop("n1")
    pair.add("n0", "anna")
    pair.cluster.kill("n0")
    pair.cluster.start("n1")
    wait_until(
        "n1 answers", lambda: not pair.cluster.tool("n1", "pnn", check=False).returncode, timeout_s=120
    )
    assert pair.cluster.tool("n1", "runstate", "RUNNING", check=False).returncode
    assert "ctdbctl db accept-stale" in pair.says("n1", "may be stale: waiting for node 0")
    assert "ctdbctl db accept-stale" in " ".join(pair.control("n1", "why", check=False).split())
    pair.control("n1", "db", "accept-stale", "--yes")
    pair.cluster.wait_healthy(["n1"])
    pair.add("n1", "bert")
    pair.start("n0")
    assert pair.users("n0") == {"both", "bert"}
    ((node, database, file),) = pair.kept()
    assert (node, database) == (0, "passdb.tdb")
    assert "USER_anna" in pair.control("n0", "db", "show-backup", file)

    pair.cluster.stop("n0")
    pair.start("n0")
    assert "ctdbctl db dismiss" in pair.says("n1", "passdb.tdb.0.diverged")
    pair.control("n0", "db", "restore", file, "--yes")
    assert pair.users("n1") == {"both", "anna"}
    pair.control("n1", "db", "dismiss")
    pair.says("n1", "OK: 2 nodes serve")
    assert pair.lab.path("n0", f"{file}.dismissed").exists()


@pytest.mark.release
@pytest.mark.parametrize("tool", ["ctdb", pytest.param("ctdbctl", marks=pytest.mark.long)])
def test_a_node_that_was_away_does_not_undo_a_restore(pair: Pair, tool: str) -> None:
    pair.control("n0", "db", "backup", "passdb.tdb", "/tmp/backup")
    pair.add("n0", "anna")
    before = int(pair.cluster.tool("n0", "getdbseqnum", "passdb.tdb").stdout, 16)
    pair.cluster.stop("n1")
    if tool == "ctdb":
        pair.cluster.tool("n0", "restoredb", "/tmp/backup")
    else:
        pair.control("n0", "db", "restore", "/tmp/backup", "--yes")
        assert int(pair.cluster.tool("n0", "getdbseqnum", "passdb.tdb").stdout, 16) > before
    pair.cluster.kill("n0")
    pair.start("n0")
    pair.start("n1")
    assert pair.users("n1") == {"both"}
    assert pair.kept() == []


@pytest.mark.long
def test_a_machine_that_was_tried_alone_does_not_replace_users_and_sid(pair: Pair) -> None:
    sid = pair.lab.run("n0", ["net", "getlocalsid"], timeout_s=120).stdout
    pair.cluster.stop("n1")
    pair.cluster.stop("n0")
    shutil.rmtree(pair.lab.path("n1", _PERSISTENT))
    pair.lab.path("n1", _PERSISTENT).mkdir()
    pair.start("n1")
    for name in ("anna", "bert", "anna"):
        pair.add("n1", name)
    pair.cluster.stop("n1")
    pair.cluster.start("n0")
    pair.says("n0", "may be stale: waiting for node 1")
    pair.cluster.start("n1")
    pair.cluster.wait_healthy()
    assert pair.users("n1") == {"both"}
    assert pair.lab.run("n1", ["net", "getlocalsid"], timeout_s=120).stdout == sid
    assert {(1, "passdb.tdb"), (1, "secrets.tdb")} <= {each[:2] for each in pair.kept()}
    pair.says("n0", "replaced copies are kept")


@pytest.mark.long
def test_a_damaged_file_is_put_aside_and_fetched_from_the_other_node(pair: Pair) -> None:
    pair.cluster.stop("n1")
    pair.cluster.stop("n0")
    pair.lab.path("n0", f"{_PERSISTENT}/passdb.tdb.0").write_bytes(b"no database\n" * 100)
    pair.start("n0", "n1")
    assert pair.users("n0") == {"both"}
    assert [each[:2] for each in pair.kept()] == [(0, "passdb.tdb")]


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_a_copy_without_a_history_is_kept_if_it_has_diverged(pair: Pair) -> None:
    pair.cluster.stop("n1")
    pair.cluster.stop("n0")
    pair.cluster.install("n1", str(build_release(FIRST_RELEASE)))
    pair.start("n1")
    pair.add("n1", "bert")
    pair.cluster.stop("n1")
    pair.start("n0")
    pair.add("n0", "anna")
    pair.cluster.install("n1", str(ROOT))
    pair.start("n1")
    assert pair.users("n1") == {"both", "anna"}
    (file,) = [file for node, database, file in pair.kept() if (node, database) == (1, "passdb.tdb")]
    assert "USER_bert" in pair.control("n1", "db", "show-backup", file)


@pytest.mark.long
def test_a_new_database_survives_a_power_cut_of_all_nodes_on_xfs() -> None:
    with Lab(nodes=2, clients=0, disk="xfs") as lab:
        cluster = Cluster(lab, "ctdbpy", scripts=["00.ctdb"], patient=True)
        cluster.configure()
        cluster.up()
        cluster.tool("n0", "attach", "new.tdb", "persistent")
        for host in lab.nodes:
            lab.wait_for(host, f"grep -q new.tdb {_PERSISTENT}/.history.*")
        for step in (lab.power_off, lab.power_on):
            for host in lab.nodes:
                step(host)
        for host in lab.nodes:
            lab.shell(host, f"tdbdump {_PERSISTENT}/new.tdb.{host[1:]}")
            cluster.start(host)
        cluster.wait_healthy()
        cluster.tool("n0", "attach", "new.tdb", "persistent")

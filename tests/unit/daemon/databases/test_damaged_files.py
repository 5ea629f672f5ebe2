# SPDX-License-Identifier: GPL-3.0-or-later
"""Real daemons repair the file of a persistent database, or leave the decision to the administrator."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from ctdbpy.client import databases
from ctdbpy.client.transactions import Transaction
from ctdbpy.config.paths import Paths
from ctdbpy.core.records import scrub
from ctdbpy.errors import ClientError, StoreError
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import UNKNOWN_PNN, DbFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecordHeader
from tests.unit.daemon.conftest import PATIENT_NODE, wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

#: It has few chains, so each block of the file has something to lose.
NAME = "group_mapping.tdb"
RECORDS = {b"key%d" % number: b"<value %d>" % number + b"." * 200 for number in range(40)}
HASTY = """
import sys
from ctdbpy.core.records import scrub
from ctdbpy.daemon.start import main
scrub.INTERVAL_S, scrub.REPAIR_INTERVAL_S = 0.2, 0.5
sys.exit(main())
"""


def start(daemons):
    for each in daemons:
        if each.process is None or each.process.poll() is not None:
            each.spawn(program=("-c", HASTY))
    for each in daemons:
        each.wait_serving()


def fill(daemons):
    start(daemons)
    commit(daemons[0], RECORDS)
    recover(daemons)
    return daemons


def commit(daemon, records):
    with daemon.connect() as connection:
        database = databases.attach(connection, NAME, DbFlag.PERSISTENT)
        with Transaction(connection, database) as transaction:
            for key, value in records.items():
                transaction.store(key, value)


def generation(daemon):
    with daemon.connect() as connection:
        return connection.ask(Control.GETVNNMAP).generation


def recover(daemons):
    before = generation(daemons[0])
    with daemons[0].connect() as connection:
        connection.ask(Control.SET_RECMODE, 1)
    wait_until(lambda: before != generation(daemons[0]) == generation(daemons[-1]), "a recovery")
    start(daemons)


def lose(daemon, survivor, number):
    """The loss itself causes a recovery. A request during that one would start no other."""
    before = generation(survivor)
    daemon.end(number)
    wait_until(lambda: generation(survivor) != before, "a recovery without that node")
    survivor.wait_serving()


def path(daemon) -> Path:
    return next(daemon.base.rglob("persistent")) / f"{NAME}.{daemon.pnn}"


def is_sound(daemon, records=RECORDS):
    with suppress(StoreError), Tdb.open(path(daemon), open_flags=os.O_RDWR) as tdb:
        tdb.check()
        return all((tdb.fetch(key) or b"")[RecordHeader.SIZE :] == value for key, value in records.items())
    return False


def overwrite(daemon, offset, data):
    with path(daemon).open("r+b") as file:
        os.pwrite(file.fileno(), data, offset)


def flip(daemon, value=b"<value 7>"):
    while (offset := path(daemon).read_bytes().find(value)) >= 0:
        overwrite(daemon, offset, b"=")


def warns(daemon, code):
    with daemon.connect() as connection:
        reasons = connection.ask(Control.GET_REASONS, UNKNOWN_PNN).standing.entries
    return any(each.condition and each.condition.code.name == code for each in reasons)


def ctdbctl(daemon, *words):
    environ = {**os.environ, "CTDB_TEST_MODE": "1", "CTDB_BASE": str(daemon.base)}
    subprocess.run([sys.executable, "-m", "ctdbpy.cli", *words], env=environ, check=True)


def test_each_block_of_zeros_is_repaired(make):
    daemons = fill(make(2))
    for offset in range(0, path(daemons[0]).stat().st_size, 4096):
        overwrite(daemons[0], offset, bytes(4096))
        wait_until(lambda: is_sound(daemons[0]), f"the repair of the block at {offset}")
        start(daemons)
    commit(daemons[0], {b"new": b"1"})
    assert all(is_sound(each, RECORDS | {b"new": b"1"}) for each in daemons)
    assert "BANNED" not in daemons[0].log()


def test_damage_of_a_new_database_before_its_first_reading_is_repaired(make):
    first, second = daemons = make(2)
    for each in daemons:
        each.spawn()
    start(daemons)
    commit(first, RECORDS)
    flip(first)
    wait_until(lambda: is_sound(first), "the repair", 2 * scrub.INTERVAL_S)
    assert is_sound(second) and list(path(first).parent.glob("*.corrupted.*"))


def test_a_file_that_was_put_in_place_before_its_attach_is_not_damaged(make):
    (source,) = fill(make())
    name = "copied.tdb"
    path(source).with_name(f"{name}.0").write_bytes(path(source).read_bytes())
    with source.connect() as connection:
        databases.attach(connection, name, DbFlag.PERSISTENT)
    recover([source])
    assert not warns(source, "database_copies_undecided")


def test_a_lost_file_is_written_again_and_misses_no_commit(make):
    first, second = daemons = fill(make(2))
    file, old = path(first), path(first).read_bytes()
    faults = [
        file.unlink,
        lambda: file.rename(file.with_name("away")),
        lambda: (file.unlink(), file.write_bytes(old)),
        lambda: file.write_bytes(old),
        lambda: file.write_bytes(b""),
    ]
    records = dict(RECORDS)
    for number, fault in enumerate(faults):
        fault()
        commit(second, {b"new%d" % number: b"1"})
        records[b"new%d" % number] = b"1"
        wait_until(lambda: is_sound(first, records), f"the repair of fault {number}")
        recover(daemons)
        assert is_sound(second, records)
    assert old in [each.read_bytes() for each in file.parent.glob("*.unknown.*")]
    assert first.log().count("runstate RUNNING") == 1


def test_a_single_node_keeps_its_records_and_drops_the_clients_of_a_deleted_file(make):
    (daemon,) = fill(make())
    with daemon.connect() as connection, Tdb.open(path(daemon)):
        path(daemon).unlink()
        daemon.wait_log("has been written again")
        with pytest.raises(ClientError):
            connection.control(Control.PING)
    assert is_sound(daemon)
    next(daemon.base.rglob("g_lock.tdb.0")).unlink()
    wait_until(lambda: warns(daemon, "database_file_lost"), "the warning of a volatile file")


def test_the_last_node_with_an_unreadable_copy_recovers_and_can_restore_it(make, tmp_path):
    daemon, other = fill(make(2))
    lose(other, daemon, signal.SIGTERM)
    ctdbctl(daemon, "db", "backup", NAME, tmp_path / "backup")
    overwrite(daemon, 1024, bytes(path(daemon).stat().st_size - 1024))
    for _ in range(2):
        recover([daemon])
        assert warns(daemon, "database_copies_undecided")
    ctdbctl(daemon, "db", "restore", "--yes", tmp_path / "backup")
    assert is_sound(daemon) and not warns(daemon, "database_copies_undecided")


def test_if_nothing_decides_each_node_has_its_own_copy_until_one_is_restored(make, tmp_path):
    first, second = daemons = fill(make(2))
    commit(first, {b"new": b"1"})
    for number in range(2):
        for each in daemons:
            each.process.send_signal(signal.SIGSTOP)
        for each in daemons:
            each.end(signal.SIGKILL)
        flip(first)
        start(daemons)
        recover(daemons)
        commit(first, {b"later": b"%d" % number})
        assert warns(first, "database_copies_undecided") and is_sound(second) and not is_sound(first)
    ctdbctl(second, "db", "backup", NAME, tmp_path / "backup")
    ctdbctl(second, "db", "restore", "--yes", tmp_path / "backup")
    assert is_sound(first, RECORDS | {b"later": b"1"})
    wait_until(lambda: not warns(first, "database_copies_undecided"), "the end of the warning")


def test_a_copy_that_was_damaged_at_rest_loses_although_its_node_starts_first(make):
    first, second = daemons = fill(make(2))
    second.end()
    first.end()
    flip(first)
    start([first])
    assert warns(first, "database_copies_undecided")
    start(daemons)
    assert is_sound(first) and is_sound(second)
    wait_until(lambda: not warns(first, "database_copies_undecided"), "the end of the warning")


def test_the_damaged_copy_of_a_node_that_has_crashed_is_kept(make):
    first, second = daemons = fill(make(2))
    commit(first, {b"new": b"1"})
    lose(first, second, signal.SIGKILL)
    flip(first)
    start(daemons)
    assert is_sound(first) and list(path(first).parent.glob("*.corrupted.*"))


def test_damage_at_a_remote_site_is_repaired(make):
    main, remote = daemons = make(2)
    nodes = "".join(
        f"- {{number: {pnn}, address: {address}, site: s{pnn}{PATIENT_NODE}}}\n"
        for pnn, address in enumerate((main.base / "nodes").read_text().split())
    )
    for each in daemons:
        settings = f"{{logging: {{location: 'file:{each.log_path}'}}, cluster: {{port: {each.port}}}}}"
        (each.base / "cluster.yaml").write_text(f"nodes:\n{nodes}main site: s0\nsettings: {settings}\n")
        paths = Paths.from_environment({"CTDB_TEST_MODE": "1", "CTDB_BASE": str(each.base)})
        paths.own_node.write_text(f"{each.pnn}\n")
    fill(daemons)
    flip(remote)
    wait_until(lambda: is_sound(remote), "the repair")
    assert is_sound(main) and list(path(remote).parent.glob("*.corrupted.*"))

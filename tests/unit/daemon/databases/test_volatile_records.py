# SPDX-License-Identifier: GPL-3.0-or-later
"""Volatile records on real daemons: the space of deleted ones, and pushes across a recovery."""

from __future__ import annotations

import shutil
import subprocess
from dataclasses import replace

import pytest

from ctdbpy.client.databases import attach, open_file
from ctdbpy.client.records import locked, push_record
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import DbVacuum


@pytest.mark.release
def test_records_that_vacuuming_sends_to_their_lmaster_leave_no_dead_records(make, tmp_path):
    nodes = make(2)
    for node in nodes:
        node.start()
    with nodes[0].connect() as connection:
        database = attach(connection, "leases.tdb", DbFlag(0))
        with open_file(connection, database) as tdb:
            for number in range(50):
                with locked(connection, tdb, database, b"%d" % number) as record:
                    record.store(b"")
        for pnn in (0, 1):
            connection.ask(Control.DB_VACUUM, DbVacuum(database.db_id, True), destnode=pnn)
        for pnn in (0, 1):
            copy = shutil.copy(connection.ask(Control.GETDBPATH, database.db_id, destnode=pnn), tmp_path)
            summary = subprocess.check_output(["tdbtool", copy, "info"], text=True)
            assert "Number of records: 0\n" in summary and "Number of dead records: 0\n" in summary


def test_a_push_is_retried_if_the_generation_has_changed_since_the_client_read_it(daemon, monkeypatch):
    with daemon.connect() as connection:
        database = attach(connection, "handles.tdb", DbFlag(0))
        ask, opcodes = connection.ask, []

        def ask_with_one_stale_generation(opcode, *args, **kwargs):
            opcodes.append(opcode)
            reply = ask(opcode, *args, **kwargs)
            is_stale = opcode is Control.GETVNNMAP and Control.PUSH_RECORD not in opcodes
            return replace(reply, generation=reply.generation ^ 0x100) if is_stale else reply

        monkeypatch.setattr(connection, "ask", ask_with_one_stale_generation)
        push_record(connection, database, b"key", b"value")
        assert opcodes.count(Control.PUSH_RECORD) == 2

# SPDX-License-Identifier: GPL-3.0-or-later
"""Shortcuts in a directory rebuild that do not work: each function puts one in place of the right code.

Compiled code cannot be patched. So most of them change what a `Directory` reads, or what it has stored.
"""

from __future__ import annotations

import struct
from dataclasses import replace

from ctdbpy.core.records.vacuum import Vacuum
from ctdbpy.core.recovery import rebuild
from ctdbpy.core.recovery.survey import Survey
from ctdbpy.sim.machine.records import MemoryRecords
from ctdbpy.store.directory import Directory
from ctdbpy.store.workers import job_runner
from ctdbpy.wire import packets
from ctdbpy.wire.constants import RecordFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecBuffer, RecordHeader

_REPORT = struct.Struct("=Q?I")


def _entries(report):
    """Yield rsn, whether the sender owns the record, and key."""
    while report:
        rsn, is_owned, size = _REPORT.unpack_from(report)
        end = _REPORT.size + size
        yield rsn, is_owned, report[_REPORT.size : end]
        report = report[end:]


def _scan_only(patch, is_read):
    class Wrong(Directory):
        def __init__(self, plan, pnn, chains):
            super().__init__(plan, pnn, chains)
            self.own = pnn

        def add_local(self, buffer):
            whole = RecBuffer.unpack(buffer)
            records = tuple(each for each in whole.records if is_read(each.data, self.own))
            super().add_local(RecBuffer(whole.db_id, records).pack())

    patch.setattr(job_runner, "Directory", Wrong)


def the_scan_skips_empty_records(patch):
    _scan_only(patch, lambda record, pnn: len(record) > RecordHeader.SIZE or _is_pointer(record, pnn))


def old_pointers_stay(patch):
    _scan_only(patch, lambda record, pnn: not _is_pointer(record, pnn))


def _is_pointer(record, pnn):
    header = RecordHeader.unpack(record)
    has_moved = header.flags & RecordFlag.MIGRATED_WITH_DATA
    return len(record) == RecordHeader.SIZE and header.dmaster != pnn and not has_moved


def a_pointer_takes_the_rsn_of_the_owner(patch):
    class Wrong(Directory):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            self.rsns = {}

        def add_report(self, pnn, report):
            self.rsns |= {key: rsn for rsn, is_owned, key in _entries(report) if is_owned}
            super().add_report(pnn, report)

        def store(self, tdb, is_wiped):
            super().store(tdb, is_wiped)
            for key, rsn in self.rsns.items():
                record = tdb.fetch(key)
                header = RecordHeader.unpack(record)
                tdb.store(key, replace(header, rsn=max(rsn, header.rsn)).pack() + record[RecordHeader.SIZE :])

    patch.setattr(job_runner, "Directory", Wrong)


def an_orphan_comes_from_the_copy_of_its_lmaster(patch):
    class Wrong(Directory):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            self.keys = set()

        def add_local(self, buffer):
            self.keys |= {each.key for each in RecBuffer.unpack(buffer).records}
            super().add_local(buffer)

        def add_report(self, pnn, report):
            for rsn, is_owned, key in _entries(report):
                if is_owned or key not in self.keys:
                    super().add_report(pnn, _REPORT.pack(rsn, is_owned, len(key)) + key)

    patch.setattr(job_runner, "Directory", Wrong)


def a_joiner_keeps_its_records(patch):
    right = job_runner.JobRunner._store_directory

    def store(self, directory):
        self._is_source = True
        right(self, directory)

    patch.setattr(job_runner.JobRunner, "_store_directory", store)


def a_late_record_counts(patch):
    """The last record that came from a node arrives again with the new generation."""
    set_map = MemoryRecords.set_map

    def feed_link(self, link_id, data):
        super(MemoryRecords, self).feed_link(link_id, data)
        packet = packets.decode(data[: packets.peek_length(data)])
        if isinstance(packet, packets.ReplyDmaster):
            self.late = (link_id, packet)

    def set_map_and_repeat(self, generation, *rest):
        set_map(self, generation, *rest)
        if late := vars(self).pop("late", None):
            super(MemoryRecords, self).feed_link(late[0], replace(late[1], generation=generation).encode())

    patch.setattr(MemoryRecords, "feed_link", feed_link)
    patch.setattr(MemoryRecords, "set_map", set_map_and_repeat)


def a_commit_makes_the_other_sources_stale(patch):
    patch.setattr(Survey, "count_prepared_copies", lambda _self: None)


def scanned_records_are_only_in_memory(patch):
    """As if the scan emptied the file at once. That only matters after a second loss before the commit."""
    right = job_runner.JobRunner._scan_copies

    def scan(self, plan, pnn):
        self._rollback_records.clear()
        return right(self, plan, pnn)

    patch.setattr(job_runner.JobRunner, "_scan_copies", scan)


def a_copy_is_confirmed_unread(patch):
    right = rebuild.prepare_directory

    async def prepare(controls, routing, plan, _suspects):
        sources = tuple(pnn for pnn in plan.sources if pnn in plan.members)
        _, failure = await right(controls, routing, replace(plan, sources=sources), ())
        return plan.sources, failure

    patch.setattr(rebuild, "prepare_directory", prepare)


def vacuuming_deletes_node_by_node(patch):
    right = Vacuum._deletion_steps
    patch.setattr(
        Vacuum,
        "_deletion_steps",
        lambda self: [step for step in right(self) if step[1] is Control.TRY_DELETE_RECORDS],
    )

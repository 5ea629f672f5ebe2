# SPDX-License-Identifier: GPL-3.0-or-later
"""Frames between the daemon and a bulk worker."""

from __future__ import annotations

import socket

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ctdbpy.errors import ProtocolError
from ctdbpy.store.workers import jobs
from ctdbpy.store.workers.jobs import JobDatabase, JobReply, JobRequest, SimpleTask, TaskKind

DATABASE = JobDatabase("/var/lib/a.tdb.0", 7233, 0xDEADBEEF, is_volatile=True, is_frozen=True)
TASKS: list[jobs.Task] = [
    jobs.Traverse(7),
    jobs.Traverse(7, owner=3, with_empty=True, limit=99),
    jobs.PullRecords(),
    jobs.PullRecords(lmaster=2, lmasters=(0, 1, 2), limit=5),
    jobs.PushRecords(b"buffer", 1, (4, 5)),
    jobs.Gather(1, True),
    jobs.Merge(b"buffer", 2),
    jobs.Spread(1, (4, 5), 1000),
    jobs.Update(b"", 1),
    jobs.VacuumScan(9, limit=7),
    *(
        SimpleTask(kind)
        for kind in (
            TaskKind.FREEZE,
            TaskKind.THAW,
            TaskKind.BEGIN,
            TaskKind.COMMIT,
            TaskKind.STOP,
            TaskKind.COUNT,
        )
    ),
]


def test_requests_may_be_split_anywhere() -> None:
    requests = [JobRequest(number, DATABASE, task) for number, task in enumerate(TASKS)]
    received = bytearray()
    taken = []
    for byte in b"".join(request.pack() for request in requests):
        received.append(byte)
        while request := jobs.pop_request(received):
            taken.append(request)
    assert taken == requests
    assert not received


@pytest.mark.parametrize("bits", [(False, False), (True, False), (False, True)])
def test_the_kind_of_a_database_travels(bits: tuple[bool, bool]) -> None:
    request = JobRequest(1, JobDatabase("/ä", 0, 1, *bits), SimpleTask(TaskKind.CHECK))
    assert jobs.pop_request(bytearray(request.pack())) == request


def test_answers_carry_counts_and_keys() -> None:
    answer = JobReply(3, 0, True, jobs.pack_count(5, [b"a", b"", b"key"]))
    taken = jobs.pop_reply(bytearray(answer.pack()))
    assert taken == answer
    assert taken.count == 5
    assert taken.scheduled == (b"a", b"", b"key")
    assert JobReply(3, 0, True, jobs.pack_counts(7, 1 << 40)).counts == (7, 1 << 40)


@given(st.sampled_from(TASKS), st.integers(0, 80), st.binary(max_size=8))
def test_mutated_requests_parse_or_are_refused(task: jobs.Task, position: int, replacement: bytes) -> None:
    data = bytearray(JobRequest(1, DATABASE, task).pack())
    data[position : position + len(replacement)] = replacement
    try:
        jobs.pop_request(data)
    except ProtocolError as error:
        assert "cannot decode a job" in str(error)


@given(st.binary(max_size=40))
def test_any_bytes_are_an_answer_or_refused(data: bytes) -> None:
    try:
        answer = jobs.pop_reply(bytearray(data))
        if answer is not None:
            _ = (answer.count, answer.scheduled, answer.counts)
    except ProtocolError as error:
        assert "cannot decode a" in str(error)


@pytest.mark.root("CAP_NET_ADMIN")  # for more than net.core.wmem_max
def test_buffers_of_records_are_sent_before_the_other_end_reads() -> None:
    # Three buffers of the default RecBufferSizeLimit.
    records = bytes(3_000_000)
    here, there = socket.socketpair()
    with here, there:
        here.setblocking(False)
        jobs.enlarge_send_buffer(here)
        assert here.send(records) == len(records)

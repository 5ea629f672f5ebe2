# SPDX-License-Identifier: GPL-3.0-or-later
"""What a node knows of the jobs of all nodes."""

from __future__ import annotations

from dataclasses import replace

from ctdbpy.api.web.jobs import JOBS_MAX, SILENCE_S, Job, JobBoard

JOB = Job("a", "2027-01-01T00:00:00.000+00:00", "Grant access", "anna")


def new_board():
    shown = []
    return JobBoard(shown.append), shown


def test_the_job_of_a_silent_node_is_unknown_until_that_node_is_heard_again():
    board, shown = new_board()
    board.update_other(JOB, 0)
    board.update_other(JOB, SILENCE_S)
    board.expire(SILENCE_S + 1)
    assert shown == [(JOB,)]
    board.expire(2 * SILENCE_S + 1)
    assert shown[-1][0].state == "unknown"
    board.update_other(replace(JOB, state="done"), 100)
    board.expire(1000)
    assert shown[-1][0].state == "done"


def test_an_own_job_never_expires_and_its_echo_does_not_undo_its_result():
    board, _shown = new_board()
    board.update_own(JOB, 0)
    board.expire(1000)
    assert board.to_repeat(1000) == [JOB]
    done = replace(JOB, state="done")
    board.update_own(done, 1000)
    board.update_other(JOB, 1001)
    assert board.to_repeat(1001) == [done]
    assert board.to_repeat(2000) == []


def test_only_finished_jobs_are_dropped():
    board, shown = new_board()
    board.update_own(JOB, 0)
    for number in range(2 * JOBS_MAX):
        board.update_other(replace(JOB, id=str(number), state="done"), 0)
    assert len(shown[-1]) == JOBS_MAX and shown[-1][-1] == JOB
    assert board.count_own_running() == 1

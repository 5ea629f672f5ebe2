# SPDX-License-Identifier: GPL-3.0-or-later
"""Which job is due, hung or failed."""

from __future__ import annotations

import math
import random

import pytest

from ctdbpy.agent.core.scheduler import (
    Crashed,
    Finished,
    Kill,
    Offered,
    Report,
    Schedule,
    Scheduler,
    Start,
    Triggered,
    Woken,
)
from ctdbpy.conditions import codes

HOURLY = Schedule(timeout_s=100, interval_s=3600, retry_s=60, retry_max_s=150)
WATCHER = Schedule(timeout_s=None, retry_s=2)
PROBLEM = codes.BACKUP_FAILING(error="no space")


class Driver:
    """One job, which has been started at time 0."""

    def __init__(self, schedule=HOURLY):
        self.scheduler = Scheduler()
        self.schedule = schedule
        assert self.offer(0) == [Start]

    def step(self, now_s, event):
        effects = self.scheduler.step(now_s, event)
        self.scheduler.validate()
        return [type(each) for each in effects]

    def offer(self, now_s, inputs="a"):
        return self.step(now_s, Offered("job", self.schedule, inputs))

    @property
    def codes(self):
        return [each.code for each in self.scheduler.jobs["job"].conditions]


def test_a_job_runs_again_for_new_inputs_and_after_its_interval():
    job = Driver()
    job.step(10, Finished("job"))
    assert job.offer(3609) == []
    assert job.offer(3610) == [Start]
    job.step(3620, Finished("job"))
    assert job.offer(3621, "b") == [Start]


def test_without_health_checks_no_periodic_job_starts():
    job = Driver()
    job.step(10, Finished("job", needs_retry=True))
    assert job.scheduler.deadline_s == math.inf
    assert job.step(99_999, Woken()) == []


@pytest.mark.parametrize("news", [Triggered("job", HOURLY), Offered("job", HOURLY, "b")])
def test_news_during_a_run_cause_one_more_run(news):
    job = Driver()
    assert job.step(1, news) == job.step(2, news) == []
    assert job.step(3, Finished("job")) == [Start]
    assert job.step(4, Finished("job")) == []


def test_inputs_that_change_back_after_a_triggered_run_are_noticed():
    job = Driver()
    job.step(1, Finished("job"))
    job.step(2, Triggered("job", HOURLY))
    job.step(3, Finished("job"))
    assert job.offer(4) == [Start]


def test_retries_back_off_up_to_a_limit():
    job, now_s = Driver(), 0
    for delay_s in (60, 120, 150, 150):
        job.step(now_s, Finished("job", needs_retry=True))
        now_s += delay_s
        assert job.offer(now_s - 1) == []
        assert job.offer(now_s) == [Start]


def test_only_changed_conditions_are_reported():
    job = Driver()
    for conditions, effects in [((PROBLEM,), [Report]), ((PROBLEM,), []), ((), [Report])]:
        assert job.step(1, Finished("job", conditions)) == effects
        job.step(1, Triggered("job", HOURLY))


def test_a_hung_job_is_killed_and_not_started_again_until_it_is_gone():
    job = Driver()
    job.step(0, Finished("job", (PROBLEM,)))
    job.offer(0, "b")
    assert job.scheduler.deadline_s == 100
    assert job.step(100, Woken()) == [Kill, Report]
    assert job.codes == [codes.BACKUP_FAILING, codes.JOB_FAILED]
    assert job.offer(9000, "c") == []
    assert job.step(9001, Crashed("job", "gone")) == [Start]
    job.step(9002, Finished("job"))
    assert job.codes == []


def test_a_watcher_is_restarted_at_once_but_not_in_a_loop():
    job = Driver(WATCHER)
    assert job.step(99_999, Crashed("job", "killed")) == [Start]
    assert job.step(100_000, Crashed("job", "killed")) == [Report]
    assert job.offer(100_015) == [Start]
    assert job.codes == [codes.JOB_FAILED]
    assert job.offer(100_030) == [Report]
    assert job.step(100_031, Crashed("job", "killed")) == [Start]


def test_a_watcher_that_has_ended_waits_for_an_offer():
    job = Driver(WATCHER)
    assert job.step(1, Finished("job")) == []
    assert job.offer(2) == [Start]


@pytest.mark.parametrize("seed", range(20))
def test_no_job_runs_twice_and_no_trigger_is_lost(seed):
    chance, scheduler = random.Random(seed), Scheduler()
    running, triggered, now_s = set(), set(), 0
    for _ in range(300):
        now_s += chance.choice([0, 1, 15, 200])
        name, schedule = chance.choice([("one", HOURLY), ("two", HOURLY), ("watcher", WATCHER)])
        events = [Offered(name, schedule, chance.choice("aab")), Triggered(name, schedule), Woken()]
        if name in running:
            events += [Finished(name), Finished(name, (PROBLEM,), needs_retry=True), Crashed(name, "")]
        event = chance.choice(events)
        if isinstance(event, Triggered):
            triggered.add(name)
        elif isinstance(event, Finished | Crashed):
            running.remove(name)
        for effect in scheduler.step(now_s, event):
            if isinstance(effect, Start):
                assert effect.job not in running
                running.add(effect.job)
                triggered.discard(effect.job)
            elif isinstance(effect, Kill):
                assert effect.job in running
        scheduler.validate()
        assert triggered <= running
        assert scheduler.deadline_s > now_s


def test_only_a_problem_that_comes_or_goes_is_worth_a_health_check():
    job = Driver()
    for error, is_urgent in [("in process 1", True), ("in process 2", False)]:
        (report,) = job.scheduler.step(1, Finished("job", (codes.CHECK_FAILED(error=error),)))
        assert report.is_urgent is is_urgent
        job.offer(1, error)
    assert job.step(2, Finished("job", None)) == []
    assert job.codes == [codes.CHECK_FAILED]

# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster lock in the core: attempts and looks have time limits, and delay no recovery."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from ctdbpy.core.effects import AcquireLock, Effect, Log, LogLevel, ReleaseLock
from ctdbpy.core.inputs import LockAnswered, LockLost, LockOutcome, NodesFileEntry
from ctdbpy.core.membership.election.cluster_lock import CHECK_TIMEOUT_S, CHECK_WAIT_S, SLOW_S, ClusterLock
from ctdbpy.core.state import NOBODY, NodeConfig, State
from ctdbpy.wire.constants import RecoveryMode
from ctdbpy.wire.tunables import Tunables
from tests.unit.core.fake_records import FakeRecords

HELD = LockOutcome.HELD
CONTENDED = LockOutcome.CONTENDED
#: The default, as patient as upstream.
LOCK_TIMEOUT_S = 120


class Stand:
    """The lock's room on node 0 of two, and all its effects."""

    def __init__(self, lock: str = "/clusterfs/lock") -> None:
        nodes = (NodesFileEntry(0, "10.0.0.1"), NodesFileEntry(1, "10.0.0.2"))
        config = NodeConfig(0, nodes, Tunables(), cluster_lock=lock)
        self.state = State(config, FakeRecords())
        self.latencies: list[float] = []
        self.check_latencies: list[float] = []
        self.room = ClusterLock(
            self.state,
            on_free=self.refuse,
            on_latency=self.latencies.append,
            on_check_latency=self.check_latencies.append,
        )

    def refuse(self, leader: int, _hold: str) -> str:
        return f"this node could take {self.room.name} although leader {leader} holds it"

    def take(self) -> None:
        self.room.acquire()

    def answer(self, attempt: int, outcome: LockOutcome, text: str = "") -> None:
        self.room.on_answer(LockAnswered(attempt, outcome, text))

    def advance(self, seconds: float) -> None:
        """Let time pass, and stop at every moment at which the room wants to be woken."""
        end_s = self.state.now_s + seconds
        while (due_s := self.room.deadline_s) is not None and due_s <= end_s:
            self.state.now_s = due_s
            self.room.wake(due_s)
            assert self.room.deadline_s is None or self.room.deadline_s > due_s
        self.state.now_s = end_s

    def done(self) -> list[Effect]:
        """The room's effects since the last call, without the log."""
        self.room.validate()
        effects, self.state.effects = self.state.effects, []
        return [each for each in effects if not isinstance(each, Log)]

    def logged(self, level: LogLevel) -> list[str]:
        return [each.text for each in self.state.effects if isinstance(each, Log) and each.level == level]

    def hold(self) -> None:
        self.take()
        (take,) = self.done()
        assert isinstance(take, AcquireLock)
        self.answer(take.attempt, HELD)
        assert self.done() == []

    def follow(self, leader: int = 1) -> None:
        """Let another node lead and recover."""
        self.state.leader = leader
        self.state.recmode = RecoveryMode.ACTIVE


def test_a_cluster_without_a_lock_needs_none() -> None:
    stand = Stand(lock="")
    stand.follow()
    stand.room.begin_check()
    assert stand.room.check().result() == ""
    assert stand.done() == []


def test_an_attempt_ends_with_the_lock_held_and_its_latency_is_counted() -> None:
    stand = Stand()
    stand.take()
    assert stand.room.is_wanted
    assert stand.done() == [AcquireLock(1)]
    stand.advance(0.25)
    stand.answer(1, HELD)
    assert stand.room.is_held
    assert stand.latencies == [0.25]
    assert stand.room.deadline_s is None


def test_a_slow_lock_is_logged() -> None:
    stand = Stand()
    stand.take()
    stand.advance(1.5)
    stand.answer(1, HELD)
    assert any("slow" in text for text in stand.logged(LogLevel.WARNING))


def test_an_attempt_without_an_answer_times_out_and_leaves_nothing_behind() -> None:
    stand = Stand()
    stand.take()
    stand.done()
    stand.advance(LOCK_TIMEOUT_S - 0.01)
    assert stand.done() == []
    stand.advance(0.02)
    assert "no answer within 120 s ('cluster lock timeout')" in stand.state.history.warnings[0].text
    assert stand.done() == [ReleaseLock(1)]
    # A late answer: the lock must not stay with an attempt that has been given up.
    stand.answer(1, HELD)
    assert stand.done() == [ReleaseLock(1)]
    assert not stand.room.is_held


def test_an_error_is_reported_until_the_lock_can_be_taken() -> None:
    stand = Stand()
    stand.take()
    stand.answer(1, LockOutcome.ERROR, "there is no directory '/clusterfs'")
    [trouble] = stand.state.history.warnings
    assert trouble.text.startswith("cannot take cluster lock") and "'/clusterfs'" in trouble.text
    stand.advance(1)
    stand.answer(2, HELD)
    assert stand.state.history.warnings == ()


def test_an_error_is_logged_with_its_reason() -> None:
    stand = Stand()
    stand.take()
    stand.answer(1, LockOutcome.ERROR, "there is no directory '/clusterfs'")
    assert any("there is no directory" in text for text in stand.logged(LogLevel.ERROR))


def test_a_released_attempt_is_not_repeated() -> None:
    stand = Stand()
    stand.take()
    stand.room.release("another node leads")
    assert stand.done() == [AcquireLock(1), ReleaseLock(1)]
    stand.answer(1, CONTENDED)
    stand.advance(10)
    stand.room.release("again")
    assert stand.done() == []


def test_a_held_lock_is_given_back_and_can_be_taken_again() -> None:
    stand = Stand()
    stand.hold()
    stand.room.release("this node is stopped")
    assert stand.done() == [ReleaseLock(1)]
    assert not stand.room.is_held
    stand.take()
    assert stand.done() == [AcquireLock(2)]


def test_a_loss_after_the_drop_is_ignored() -> None:
    stand = Stand()
    stand.hold()
    stand.room.release("this node is stopped")
    stand.room.on_lost(LockLost(1, "its helper has ended"))
    assert not stand.room.is_wanted


def test_if_the_leader_holds_the_lock_the_recovery_may_end() -> None:
    stand = Stand()
    stand.follow()
    stand.room.begin_check()
    assert stand.done() == [AcquireLock(1, probe_only=True)]
    stand.advance(0.003)
    stand.answer(1, CONTENDED)
    assert stand.check_latencies == [0.003]
    promise = stand.room.check()
    assert promise.result() == ""
    assert stand.done() == []


def test_if_the_lock_is_free_the_recovery_may_not_end() -> None:
    stand = Stand()
    stand.follow()
    promise = stand.room.check()
    joined = stand.room.check()
    assert stand.done() == [AcquireLock(1, probe_only=True)]
    assert not promise.done
    stand.answer(1, HELD)
    assert stand.done() == [ReleaseLock(1)]
    assert "although leader 1 holds it" in promise.result()
    assert joined.result() == promise.result()


def test_the_result_of_a_look_counts_for_one_recovery() -> None:
    stand = Stand()
    stand.follow()
    stand.room.begin_check()
    stand.answer(1, HELD)
    assert stand.room.check().result()
    assert not stand.room.check().done
    stand.room.begin_check()
    assert stand.done() == [AcquireLock(1, probe_only=True), ReleaseLock(1), AcquireLock(2, probe_only=True)]


def test_a_slow_look_delays_no_recovery_but_still_counts() -> None:
    stand = Stand()
    stand.follow()
    promise = stand.room.check()
    stand.advance(CHECK_WAIT_S)
    assert promise.result() == ""
    stand.state.recmode = RecoveryMode.NORMAL
    stand.advance(1)
    stand.answer(1, HELD)
    assert "although leader 1" in stand.state.recovery_reason
    assert stand.state.recmode is RecoveryMode.ACTIVE


def test_a_hanging_look_times_out() -> None:
    stand = Stand()
    stand.follow()
    stand.room.begin_check()
    stand.advance(CHECK_TIMEOUT_S)
    assert stand.done() == [AcquireLock(1, probe_only=True), ReleaseLock(1)]
    assert stand.room.deadline_s is None
    assert stand.state.recovery_reason == ""


def test_a_failed_look_lets_the_recovery_end() -> None:
    stand = Stand()
    stand.follow()
    promise = stand.room.check()
    stand.answer(1, LockOutcome.ERROR, "there is no such file")
    assert promise.result() == ""
    assert any("there is no such file" in text for text in stand.logged(LogLevel.WARNING))


def test_an_election_ends_a_look() -> None:
    stand = Stand()
    stand.follow()
    promise = stand.room.check()
    stand.state.leader = NOBODY
    stand.take()
    assert stand.done() == [AcquireLock(1, probe_only=True), ReleaseLock(1), AcquireLock(2)]
    assert promise.result() == "an election began"
    stand.answer(1, CONTENDED)
    assert stand.room.is_wanted


def test_a_lock_that_became_free_by_a_change_of_leader_is_no_reason_to_refuse() -> None:
    stand = Stand()
    stand.follow(leader=1)
    stand.room.begin_check()
    stand.state.leader = NOBODY
    stand.answer(1, HELD)
    assert stand.room.check().result() == ""
    assert stand.logged(LogLevel.ERROR) == []


def test_the_leader_does_not_look_at_its_own_lock() -> None:
    stand = Stand()
    stand.hold()
    stand.follow(leader=0)
    stand.room.begin_check()
    assert stand.room.check().result() == ""
    assert stand.done() == []


ACTS = st.sampled_from(
    [
        "take",
        "drop",
        "retake",
        "held",
        "contended",
        "timeout",
        "error",
        "lost",
        "begin",
        "check",
        "wait",
        "long",
        "elect",
    ]
)


@given(st.lists(st.tuples(ACTS, st.integers(0, 3)), max_size=60))
def test_at_any_time_at_most_one_lock_is_held_and_each_attempt_ends(
    story: list[tuple[str, int]],
) -> None:
    """A model of the outside: the attempts that it still works on, and those that hold the lock."""
    stand = Stand()
    stand.follow()
    open_attempts: dict[int, bool] = {}
    last = 0
    for act, back in story:
        attempt = max(last - back, 1)
        match act:
            case "take":
                stand.take()
            case "retake":
                stand.room.reacquire("a test")
            case "drop":
                stand.room.release("a test")
            case "held" | "contended" | "timeout" | "error":
                if open_attempts.get(attempt):
                    # Each attempt is answered once.
                    continue
                # An attempt that was dropped may still be answered, because the answer was under way already.
                stand.answer(attempt, LockOutcome(act))
                if act == "held" and attempt in open_attempts:
                    open_attempts[attempt] = True
                elif act != "held":
                    open_attempts.pop(attempt, None)
            case "lost":
                stand.room.on_lost(LockLost(attempt, "a test"))
                if open_attempts.get(attempt):
                    del open_attempts[attempt]
            case "begin":
                stand.room.begin_check()
            case "check":
                stand.room.check()
            case "wait":
                stand.advance(CHECK_WAIT_S)
            case "long":
                stand.advance(LOCK_TIMEOUT_S)
            case _:
                stand.state.leader = (0, 1, NOBODY)[back % 3]
        for effect in stand.done():
            if isinstance(effect, AcquireLock):
                last = effect.attempt
                assert effect.attempt not in open_attempts
                open_attempts[effect.attempt] = False
            elif isinstance(effect, ReleaseLock):
                open_attempts.pop(effect.attempt, None)
        assert len(open_attempts) <= 1
        assert stand.room.is_held == any(open_attempts.values())
    stand.room.release("the end")
    stand.advance(LOCK_TIMEOUT_S)
    for effect in stand.done():
        if isinstance(effect, ReleaseLock):
            open_attempts.pop(effect.attempt, None)
    assert not open_attempts
    assert stand.room.deadline_s is None


def test_a_contended_lock_is_tried_again_until_it_is_held():
    stand = Stand()
    stand.take()
    stand.take()
    stand.answer(1, CONTENDED)
    stand.advance(1)
    assert stand.done() == [AcquireLock(1), AcquireLock(2)]
    stand.answer(2, HELD)
    stand.take()
    assert (stand.room.is_held, stand.done()) == (True, [])


def test_a_slow_attempt_is_reported_and_still_counts():
    stand = Stand()
    stand.take()
    stand.advance(SLOW_S)
    assert "is slow or hangs" in stand.state.history.warnings[0].text
    stand.advance(100)
    stand.answer(1, HELD)
    assert (stand.room.is_held, stand.state.history.warnings) == (True, ())


def test_a_lost_lock_is_reported_once_and_taken_again():
    stand = Stand()
    stand.hold()
    stand.room.on_lost(LockLost(7, "another attempt"))
    assert stand.room.is_held
    stand.room.on_lost(LockLost(1, "its file is gone"))
    stand.room.on_lost(LockLost(1, "its file is gone"))
    assert (stand.room.is_held, len(stand.logged(LogLevel.ERROR))) == (False, 1)
    stand.advance(0)
    assert stand.done() == [AcquireLock(2)]


def test_a_lock_in_doubt_is_given_back_and_taken_again():
    stand = Stand()
    stand.hold()
    stand.room.reacquire("a test")
    assert not stand.room.is_held
    stand.advance(0)
    assert stand.done() == [ReleaseLock(1), AcquireLock(2)]

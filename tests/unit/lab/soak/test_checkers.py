# SPDX-License-Identifier: GPL-3.0-or-later
"""Each checker of the soak notices its fault, and accepts what only looks like it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.lab.soak import checkers
from ctdbpy.lab.soak.history import (
    Absence,
    ArpRound,
    Attempt,
    Burst,
    Crash,
    Failover,
    History,
    Hold,
    Level,
    LockLoss,
    ReadBack,
    Resumption,
    Revocation,
    Size,
    Use,
    Verdict,
    Wait,
)

A, B = "10.78.0.200", "10.78.0.201"
SIZE = Size(0, "n0", 0, memory_kb=50_000, descriptors=40, processes=20, databases=20, databases_kb=9000)


def complaints(history):
    return {name for name, checker in checkers.CHECKERS.items() if list(checker(history))}


def held(*holds, **fields):
    return History(holds=list(holds), **fields)


def judged(verdict, working_until_s=200, healed_s=10.0):
    progress = {"writer": [float(each) for each in range(working_until_s)]}
    return History(
        verdicts=[verdict], writers={A: "writer"}, progress=progress, bursts=[Burst(1, 0, healed_s)]
    )


def answered(*rounds):
    return History(arp_rounds=[ArpRound(index, A, hosts) for index, hosts in enumerate(rounds)])


def grown(name, values, **fields):
    return History(sizes=[replace(SIZE, **{name: value}, **fields) for value in values])


def read_back(acknowledged, found):
    return History(read_backs=[ReadBack(0, "commits", "n0", frozenset(acknowledged), frozenset(found))])


def refused(times_s, healed_s=10.0):
    return History(waits=[Wait("the waiter", 5, list(times_s))], bursts=[Burst(1, 0, healed_s)])


def reset(client, at_s, *undisturbed):
    return History(
        bursts=[Burst(3, 10, 20, 30, undisturbed=list(undisturbed))],
        writers={A: A, B: B},
        progress={A: [], B: [], "iSCSI": []},
        arp_rounds=[ArpRound(9, A, ("n0",)), ArpRound(9, B, ("n1",))],
        errors=[(at_s, client, "connection reset")],
    )


def absent(at_s, address, host, **times):
    absence = Absence(10, "n1", {A: ("n0",), B: ("n1",)}, ended_s=90, **times)
    return History(absences=[absence], arp_rounds=[ArpRound(at_s, address, (host,))])


def cut_off(*, hits_only_wan=True, **fields):
    """B is the remote address. No host answers for it at 30 s."""
    burst = Burst(1, 10, 60, 90, hits_only_wan=hits_only_wan)
    return History(remote_address=B, bursts=[burst], arp_rounds=[ArpRound(30, B, ())], **fields)


def taken_over(reset_s, **fields):
    remote = Hold("lock", B, 12, 20, found=0, written=[1], ended_s=reset_s)
    return cut_off(holds=[remote, Hold("lock", A, 31, 32, found=1, written=[2])], **fields)


def stolen(at_s, address, **fields):
    return cut_off(lock_losses=[LockLoss(at_s, "granted", True, address, **fields)])


def promoted(arp_round):
    return replace(stolen(35, A), bursts=[Burst(1, 10, loses_main_site=True)], arp_rounds=[arp_round])


def waited(wait_s, **fields):
    progress = {"opener": [each for each in range(100) if not 20 < each < 20 + wait_s]}
    return cut_off(main_clients=["opener"], progress=progress, **fields)


def used(began_s, ended_s, right="group"):
    return History(revocations=[Revocation("group", 10, 50)], uses=[Use(right, B, began_s, ended_s)])


FIRST = Hold("lock", A, 1, 5, found=0, written=[1, 2])
INTERRUPTED = replace(FIRST, unanswered=3)
SECOND = Hold("lock", B, 6, 7, found=2, written=[4])
THIRD = Hold("lock", A, 8, 9, found=4, written=[5])
LATE_WRITE = (INTERRUPTED, SECOND, replace(THIRD, found=3))
OK = Verdict(100, 101, "n0", Level.OK, "OK", unusable=(A,))
ERROR = Verdict(100, 101, "n0", Level.ERROR, "ERROR: no node serves")

MOVED = History(writers={A: f"the writer at {A}"}, planned_moves=[(10, 20)])
WRONG = {
    "a reset in a planned move": (
        "errors in planned moves",
        replace(MOVED, errors=[(15, f"the contender for 'lock' at {A}", "reset")]),
    ),
    "no failover": ("blocked failovers", History(failovers=[Failover(0, "cable", "hang", (), 11, None)])),
    "a node that was left out serves": ("stale nodes", absent(50, A, "n1", stale_s=30)),
    "a takeover before the fence": ("skipped fences", absent(50, B, "n0", unfenced_s=60)),
    "a survivor that never serves": ("idle survivors", History(resumptions=[Resumption(10, "split")])),
    "overlapping holds": ("two holders", held(FIRST, replace(SECOND, granted_s=4))),
    "a hold within a long one": (
        "two holders",
        held(replace(FIRST, confirmed_s=20), Hold("lock", B, 2), SECOND),
    ),
    "a lock that is gone": ("two holders", held(replace(FIRST, is_taken=True))),
    "a rival with an NFS lock": ("two holders", History(lock_losses=[LockLoss(1, "granted", True)])),
    "a refused reclaim": ("lost NFS locks", History(lock_losses=[LockLoss(1, "NO_GRACE", False)])),
    "a waiter that sleeps on a free lock": ("sleeping waiters", refused(range(6, 60, 2))),
    "a reset without an agent": ("lost sessions", reset("iSCSI", 15, "n0", "n1")),
    "a reset beside a failover": ("lost sessions", reset(A, 25, "n0")),
    "an old number": ("lost updates", held(FIRST, replace(SECOND, found=1))),
    "an empty file": ("lost updates", held(FIRST, replace(SECOND, found=0))),
    "a late write despite fencing": ("lost updates", held(*LATE_WRITE)),
    "an old number without fencing": (
        "lost updates",
        held(INTERRUPTED, SECOND, replace(THIRD, found=2), stops_late_writes=False),
    ),
    "a missing commit": ("lost writes and commits", read_back("abc", "ac")),
    "two hosts twice": ("an address on two hosts", answered(("n0",), ("n0", "n1"), ("n0", "n1"))),
    "OK without service": ("false verdicts", judged(OK, working_until_s=50)),
    "OK while all writers wait": (
        "false verdicts",
        History(verdicts=[replace(OK, unusable=(A, B))], writers={A: A, B: B}, progress={A: [88], B: [89]}),
    ),
    "ERROR with service": ("false verdicts", judged(ERROR)),
    "descriptors": ("leaks", grown("descriptors", range(40, 70, 3))),
    "memory": ("leaks", grown("memory_kb", range(50_000, 80_000, 3000))),
    "processes": ("leaks", grown("processes", range(20, 60, 4))),
    "database files": ("leaks", grown("databases", range(20, 40, 2))),
    "database sizes": ("leaks", grown("databases_kb", range(9000, 99_000, 9000))),
    "a removed member writes": ("wrong rights", History(attempts=[Attempt(1, 0, "SMB", "ada", False, True)])),
    "a cut-off holder that is not reset": ("untold holders", taken_over(60)),
    "a theft before the site is lost": ("two holders", stolen(25, B)),
    "a theft at the main site during a cut": ("two holders", stolen(35, A)),
    "a theft before the main site is lost": ("two holders", promoted(ArpRound(30, A, ("n0",)))),
    "a write under a lost lock": ("two holders", stolen(35, B, is_unnoticed=True)),
    "a theft in a later burst": (
        "two holders",
        replace(stolen(110, B), bursts=[Burst(1, 10, 60, 90), Burst(2, 100)]),
    ),
    "a grace period for the lost site": ("a stalled main site", waited(60)),
    "a write after the revocation": ("revoked rights in use", used(11, 12)),
    "an exit": ("exits and tracebacks", History(crashes=[Crash(0, "n0", "the daemon ended with status 75")])),
}
RIGHT = {
    "a reset before a planned move": replace(MOVED, errors=[(9, f"the writer at {A}", "reset")]),
    "a reset of NFS in a planned move": replace(MOVED, errors=[(15, f"the NFSv3 waiter at {A}", "reset")]),
    "a cut-off holder that is reset": taken_over(30),
    "a holder whose node is dead": taken_over(60, hits_only_wan=False),
    "a lock of the lost remote site": stolen(35, B),
    "a lock of the lost main site": promoted(ArpRound(30, A, ())),
    "a short wait for the lost site": waited(13),
    "a long wait among other faults": waited(60, hits_only_wan=False),
    "a write while the command runs": used(9, 11),
    "a write while the right is granted again": used(49, 51),
    "a write with another right": used(11, 12, "login"),
    "the survivor serves alone": absent(50, B, "n0", stale_s=30),
    "a node serves until it is left out": absent(20, B, "n1", stale_s=30),
    "a node serves after its return": absent(95, B, "n1", stale_s=30),
    "a node serves that has missed nothing": absent(50, B, "n1", unfenced_s=60),
    "a takeover after the fence": absent(70, B, "n0", unfenced_s=60),
    "a move before the fault": absent(5, B, "n0", unfenced_s=60),
    "the survivor's own address before the fence": absent(50, A, "n0", unfenced_s=60),
    "a survivor that serves at once": History(resumptions=[Resumption(10, "split", 0.0)]),
    "holders in turn": held(THIRD, FIRST, SECOND),
    "holders of two files": held(FIRST, replace(FIRST, file="open", address=B)),
    "a late grant of a lost node": held(FIRST, Hold("lock", B, 3)),
    "an unanswered write that happened": held(INTERRUPTED, replace(SECOND, found=3), THIRD),
    "an unanswered write that did not": held(INTERRUPTED, SECOND, THIRD),
    "a late write without fencing": held(*LATE_WRITE, stops_late_writes=False),
    "a waiter until the server's next poll": refused(range(12, 24, 2)),
    "a waiter during a fault": refused(range(6, 60, 2), healed_s=50.0),
    "a waiter during a fault that lasts": refused(range(6, 60, 2), healed_s=None),
    "a waiter around a grace period": refused([12, 14, 100, 102]),
    "an unacknowledged commit": read_back("ab", "abc"),
    "a move during one request": answered(("n0",), ("n0", "n1"), ("n1",), (), ("n0", "n1")),
    "OK just after a failure": judged(OK, working_until_s=90),
    "OK while only an old connection waits": judged(replace(OK, unusable=()), working_until_s=50),
    "ERROR without service": judged(ERROR, working_until_s=90),
    "ERROR during a fault": judged(ERROR, healed_s=None),
    "ERROR just after a fault": judged(ERROR, healed_s=95.0),
    "a reset at a lost node": reset(B, 15, "n0"),
    "a reset among other faults": reset(A, 15),
    "a reset before the burst": reset(A, 5, "n0", "n1"),
    "a peak": grown("descriptors", [40] * 8 + [90]),
    "warming up": grown("memory_kb", [20_000, 40_000] + [50_000] * 8),
    "a new daemon": History(sizes=[SIZE] * 5 + [replace(SIZE, started_s=9, descriptors=90)] * 5),
}


@pytest.mark.parametrize("case", WRONG)
def test_a_fault_is_noticed_by_its_checker_and_by_no_other(case):
    checker, history = WRONG[case]
    assert complaints(history) == {checker}


@pytest.mark.parametrize("case", RIGHT)
def test_a_right_history_has_no_violation(case):
    assert not complaints(RIGHT[case])


def test_each_checker_has_a_fault_here():
    assert {checker for checker, _history in WRONG.values()} == set(checkers.CHECKERS)


def test_late_writes_are_counted_where_they_are_no_violation():
    (late,) = checkers.late_writes(held(*LATE_WRITE, stops_late_writes=False))
    assert late.at_s == THIRD.granted_s


@pytest.mark.parametrize(
    ("client", "error", "is_violation"),
    [("iSCSI", "timed out", False), ("iSCSI", "connection reset", True), (A, "timed out", True)],
)
def test_a_pause_of_the_storage_excuses_only_the_initiators_own_timeout(client, error, is_violation):
    history = replace(reset(client, 15, "n0", "n1"), errors=[(15, client, error)])
    history.bursts[0].stalls_storage = True
    assert any(checkers.lost_sessions(history)) == is_violation


@pytest.mark.parametrize(
    ("moved", "usual_s", "beside_s", "is_violation"),
    [
        ((), 11, 15, False),
        ((), 11, 22, True),
        ((), 11, None, True),
        ((), None, 11, True),
        ((A,), 11, 11, True),
    ],
)
def test_a_standing_fault_neither_moves_an_address_nor_holds_one_up(moved, usual_s, beside_s, is_violation):
    history = History(failovers=[Failover(0, "pulled-cable", "hung-share", moved, usual_s, beside_s)])
    assert complaints(history) == ({"blocked failovers"} if is_violation else set())


@pytest.mark.parametrize(
    ("timeout_s", "paused", "is_violation"),
    [(80, (A, B), False), (91, (A, B), False), (45, (A, B), True), (100, (A, B), True), (80, (A,), True)],
    ids=["in the pause", "as it ends", "before", "after", "while another address writes"],
)
def test_an_iscsi_timeout_is_excused_only_while_the_storage_is_paused(timeout_s, paused, is_violation):
    history = replace(reset("iSCSI", 0, "n0", "n1"), errors=[(timeout_s, "iSCSI", "timed out")])
    history.bursts[0] = replace(history.bursts[0], healed_s=190, whole_s=200, stalls_storage=True)
    for writer in (A, B):
        pause = range(50, 90) if writer in paused else ()
        history.progress[writer] = [second for second in range(200) if second not in pause]
    assert any(checkers.lost_sessions(history)) == is_violation


@pytest.mark.parametrize(
    ("protocol", "at_s", "is_allowed", "returns_s", "is_violation"),
    [
        ("SMB", 1, True, [], True),
        ("SMB", 1, None, [], False),
        ("NFS", 599, True, [], False),
        ("NFS", 601, True, [], True),
        ("NFS", 601, None, [], True),
        ("NFS", 601, False, [], False),
        ("NFS", 601, True, [100], False),
    ],
)
def test_a_removed_member_is_refused_at_once_or_soon(protocol, at_s, is_allowed, returns_s, is_violation):
    attempt = Attempt(at_s, 0, protocol, "ada on 'team'", is_due=False, is_allowed=is_allowed)
    history = History(attempts=[attempt], controller_returns_s=returns_s)
    assert complaints(history) == ({"wrong rights"} if is_violation else set())

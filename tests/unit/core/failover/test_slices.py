# SPDX-License-Identifier: GPL-3.0-or-later
"""Long calculations are done in short slices, with the same result."""

from __future__ import annotations

from collections.abc import Generator

import pytest

from ctdbpy.core.failover.allocation import AddressState, Algorithm, Rules, allocate
from ctdbpy.core.failover.moves import NodeAddresses, survey_of, transfers_of
from ctdbpy.core.failover.slices import SLICE_BUDGET, Sliced, Slicer, run_to_end
from ctdbpy.core.procedures import Runner
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.structures import PublicIp, SockAddr

NODES = 16
IPS = [f"10.0.{number // 250}.{number % 250 + 1}" for number in range(800)]
EVERYONE = frozenset(range(NODES))


def counted(work: Sliced[object], spent: list[int]) -> Generator[int, None, object]:
    while True:
        try:
            spent.append(next(work))
        except StopIteration as end:
            return end.value
        yield spent[-1]


@pytest.mark.parametrize("algorithm", Algorithm)
@pytest.mark.parametrize("crowd", [None, 0])
def test_no_part_of_a_plan_is_longer_than_a_slice(algorithm: Algorithm, crowd: int | None) -> None:
    addresses = [AddressState(ip, crowd, EVERYONE, EVERYONE) for ip in IPS]
    rules = Rules(NODES, algorithm)
    spent: list[int] = []
    plan = run_to_end(counted(allocate(addresses, rules), spent))
    assert plan == run_to_end(allocate(addresses, rules))
    assert max(spent) <= SLICE_BUDGET
    if algorithm is Algorithm.LCP2:
        assert sum(spent) > 10 * SLICE_BUDGET


@pytest.mark.release
def test_no_part_of_a_survey_or_of_orders_is_longer_than_a_slice() -> None:
    known = tuple(PublicIp(0, SockAddr(ip)) for ip in IPS)
    answers = [NodeAddresses(pnn, known, known) for pnn in range(NODES)]
    spent: list[int] = []
    flags = dict.fromkeys(range(NODES), NodeFlag(0))
    survey = run_to_end(survey_of(answers, flags))
    run_to_end(counted(survey_of(answers, flags), spent))
    plan = run_to_end(allocate(survey.addresses, Rules(NODES)))
    transfers = run_to_end(counted(transfers_of(survey, plan), spent))
    assert isinstance(transfers, tuple) and len(transfers) == len(IPS)
    assert max(spent) <= SLICE_BUDGET


def test_work_is_interrupted_after_a_slice_and_continues_at_the_next_turn() -> None:
    runner = Runner()
    slicer = Slicer(runner)

    def work() -> Sliced[str]:
        for _ in range(5):
            yield SLICE_BUDGET // 2
        return "done"

    procedure = runner.spawn("work", slicer.run(work()))
    turns = 0
    while not procedure.done:
        runner.wake(0.0)
        runner.run()
        turns += 1
    assert procedure.result() == "done"
    assert turns == 3

# SPDX-License-Identifier: GPL-3.0-or-later
"""The cache keeps its promises in all seeds, and each checker notices a mutant."""

from __future__ import annotations

import pytest

from ctdbpy.cache.core import retries
from ctdbpy.cache.core.delivery import Delivery
from ctdbpy.cache.core.listings import Listings
from ctdbpy.cache.core.locks import Locks
from ctdbpy.cache.core.model import File
from ctdbpy.cache.core.names import Names
from ctdbpy.cache.core.state import State
from ctdbpy.cache.core.writes import Writes
from tests.simulation.cache.disk import Journal
from tests.simulation.cache.run import simulate
from tests.simulation.cache.workloads import WORKLOADS, Appends, Git, Private, Readers, Saves, Spool, Sqlite


def simulate_rounds(workload, rounds):
    for each in rounds:
        simulate(each * len(WORKLOADS) + WORKLOADS.index(workload))


@pytest.mark.release
@pytest.mark.parametrize("workload", WORKLOADS)
def test_the_promises_hold(workload):
    simulate_rounds(workload, range(6))


@pytest.mark.long
@pytest.mark.parametrize("workload", WORKLOADS)
def test_the_promises_hold_in_more_seeds(workload):
    simulate_rounds(workload, range(6, 100))


def nothing(*_args):
    pass


async def skipped(*_args):
    pass


def outdate_without_snapshot(state, node, outdate=State.outdate):
    node.is_live = True
    return outdate(state, node)


def always_beside(delivery, _sent):
    return delivery._keep_beside(delivery._new, b"office", "this computer's")


def remove_blindly(source, who, name, _file):
    return retries.retry(source.remove, who, name)


def rename_once(source, who, old, new, _handle):
    return source.rename(who, old, new)


@pytest.mark.release
@pytest.mark.parametrize(
    ("checker", "workload", "owner", "name", "mutant"),
    [
        ("lost", Appends, Names, "revalidate", skipped),
        ("lost", Appends, File, "is_same", lambda *_: True),
        ("lost", Git, State, "barrier", nothing),
        ("lost", Sqlite, Writes, "write", skipped),
        pytest.param("lost", Spool, retries, "remove", remove_blindly, marks=pytest.mark.long),
        ("lost", Private, Journal, "sync", skipped),
        ("conflict", Private, Delivery, "_take_name", always_beside),
        ("mixed", Readers, State, "outdate", outdate_without_snapshot),
        ("old", Readers, Listings, "on_changed", nothing),
        ("temporary", Saves, Delivery, "_release_old", skipped),
        ("error", Saves, retries, "rename", rename_once),
        ("stuck", Sqlite, Locks, "tick", nothing),
    ],
)
def test_a_checker_notices_a_mutant(monkeypatch, checker, workload, owner, name, mutant):
    monkeypatch.setattr(owner, name, mutant)
    with pytest.raises(AssertionError, match=f"^{checker}:"):
        simulate_rounds(workload, range(100))

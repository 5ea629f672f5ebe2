# SPDX-License-Identifier: GPL-3.0-or-later
"""The desired state keeps its promises in all seeds, and each checker notices a mutant."""

from __future__ import annotations

import pytest

from ctdbpy.nas.core.run import Run
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.kinds.account import kind as account_kind
from ctdbpy.nas.kinds.account.tables import AccountTables
from ctdbpy.nas.kinds.export import kind as export_kind
from ctdbpy.nas.kinds.share import writing
from ctdbpy.nas.kinds.share.registry import RegistryShares
from ctdbpy.nas.reconciling import convergence
from tests.simulation.nas import run
from tests.simulation.nas.run import simulate


@pytest.mark.parametrize(
    "seeds",
    [
        range(1, 11),
        pytest.param(range(11, 100), marks=pytest.mark.release),
        *(pytest.param(range(first, first + 100), marks=pytest.mark.long) for first in range(100, 1000, 100)),
    ],
    ids=str,
)
def test_all_nodes_converge_and_any_change_can_be_taken_back(seeds):
    for seed in seeds:
        simulate(seed)


def nothing(*_args, **_kwargs):
    pass


def plan_without_deletions(shares, *, is_leader, plan=RegistryShares.plan):
    found = plan(shares, is_leader=is_leader)
    found.deletions.clear()
    return found


def plan_that_drops_settled_shares(shares, *, is_leader, plan=RegistryShares.plan):
    found = plan(shares, is_leader=is_leader)
    if found.updates:
        found.deletions += [each.name for each in shares._settled() if shares._managed(each.key)]
    return found


def fail_without_rollback(document, keys, pnn, error, fail=DesiredState._fail):
    for key in keys:
        document.entries[key].good = document.entries[key].wanted
    fail(document, keys, pnn, error)


def hand_over_only_if_some(nfs, document, hand_over=export_kind.hand_over):
    if document.values(export_kind.Export):
        hand_over(nfs, document)


def write_final_after_loading(host, write=writing._write_final):
    host.samba.load()
    write(host)


#: By name: the checkers that may notice it, and what is replaced by what.
MUTANTS = {
    "a user is never applied": ("converges", AccountTables, "_put_user", nothing),
    "a user is never removed": ("converges|irreversible", AccountTables, "remove", nothing),
    "a password stays": ("converges|irreversible", account_kind, "_delete_passwords", nothing),
    "a share is never removed": ("converges|irreversible", RegistryShares, "plan", plan_without_deletions),
    "the last export stays": ("irreversible", export_kind, "hand_over", hand_over_only_if_some),
    "a rollback keeps the value": ("leftover", DesiredState, "_fail", fail_without_rollback),
    "a rollback is never applied": ("leftover", Run, "to_revert", lambda *_: ""),
    "a rollback needs Samba": ("bystander|converges", writing, "_write_final", write_final_after_loading),
    "an absent mount is written to": ("leftover", convergence, "_require_mounted", nothing),
    "other shares are dropped": ("bystander", RegistryShares, "plan", plan_that_drops_settled_shares),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_a_checker_notices_a_mutant(monkeypatch, name):
    checkers, owner, attribute, mutant = MUTANTS[name]
    monkeypatch.setattr(owner, attribute, mutant)
    for seed in range(1, 100):
        try:
            simulate(seed)
        except AssertionError as error:
            if str(error).partition(":")[0] in checkers.split("|"):
                print(f"seed {seed}: {error}")
                assert error.__notes__ == [f"replay: python -m {run.__name__} {seed}"]
                return
    pytest.fail(f"no seed exposes it to the checker {checkers}")


def test_a_seed_replays_alike(capsys):
    traces = []
    for _ in range(2):
        simulate(1, is_traced=True)
        traces.append(capsys.readouterr().out)
    assert traces[0] == traces[1]

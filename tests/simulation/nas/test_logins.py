# SPDX-License-Identifier: GPL-3.0-or-later
"""Users are disabled and enabled by exactly the changes that say so."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from functools import partial

import pytest

from ctdbpy.admin.nas.file import format_file, parse
from ctdbpy.nas import history
from ctdbpy.nas.entries import User
from ctdbpy.nas.kinds.account import logins
from tests.simulation.nas import run

ANNA = User("anna")


@pytest.fixture
def simulation():
    with closing(run.Simulation(seed=1)) as simulation:
        set_anna(simulation)
        yield simulation


def set_anna(simulation, **fields):
    """Returns whether she is disabled afterwards."""
    assert simulation.change({ANNA.key: replace(ANNA, **fields)})
    return "anna" in simulation.world.disabled


def test_a_file_without_the_field_enables_nobody(simulation):
    assert set_anna(simulation, disabled=True)
    assert set_anna(simulation, description="Anna")
    dump = format_file(simulation.world.document(), None)
    assert parse(dump, "dump").values[ANNA.key].disabled
    assert not set_anna(simulation, disabled=False)


@pytest.mark.parametrize("earlier", [None, False])
def test_a_user_who_was_disabled_by_hand_stays_so(simulation, earlier):
    set_anna(simulation, disabled=earlier)
    simulation.world.disabled.add("anna")
    assert set_anna(simulation, description="Anna")


def test_a_flag_that_was_cleared_by_hand_is_set_again(simulation):
    set_anna(simulation, disabled=True)
    simulation.world.disabled.clear()
    assert simulation.change({"user/ben": User("ben")})
    assert simulation.world.disabled == {"anna"}


@pytest.mark.parametrize("step", range(2, 20, 3))
def test_no_session_survives_a_killed_reconciler(simulation, step):
    world = simulation.world
    world.faults[world.steps + step] = run.kill
    simulation.start([partial(run.completed, {ANNA.key: replace(ANNA, disabled=True)})])
    simulation.rest()
    uid = world.document().find(ANNA).id
    assert world.disabled == {"anna"}
    assert not any(uid in node.host.accounts.sessions for node in world.nodes)


def test_a_proposal_tells_who_will_log_in_and_is_in_the_audit_trail(simulation):
    before, document = simulation.world.document(), simulation.world.document()
    document.propose({ANNA.key: replace(document.find(ANNA), disabled=True)})
    assert logins.after(document, {"anna": True, "otto": True}) == {"anna": False, "otto": True}
    assert "disabled" in str(history.changes_between(before, document))
    document.propose({ANNA.key: None})
    assert logins.after(document, {"anna": True}) == {}

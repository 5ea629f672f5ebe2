# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes with a crash before each of their steps in turn, and what a change without faults costs."""

from __future__ import annotations

import itertools
from contextlib import closing
from dataclasses import replace
from functools import partial

import pytest

from ctdbpy.nas.core.run import Run
from ctdbpy.nas.entries import NFS, SAMBA, Share
from tests.simulation.nas import run
from tests.simulation.nas.contract import ANNA, DATA, DISKS, DOCS, SALES, UNLOADABLE
from tests.simulation.nas.models import BAD_CLIENT, BAD_OPTION
from tests.simulation.nas.run import Simulation, completed


def put(*values):
    return {value.key: value for value in values}


def drop(*values):
    return dict.fromkeys(put(*values))


OFFICE = put(SALES, ANNA, DOCS)
OLD = Share("old", "/cluster/old", group="users")
#: By name: the entries before, the commands, and what the last node refuses.
STORIES = {
    "a share breaks Samba": (OFFICE, [put(UNLOADABLE)], []),
    "the first share breaks Samba": ({}, [put(UNLOADABLE)], []),
    "an option breaks Samba": (OFFICE, [put(replace(DOCS, options=BAD_OPTION))], []),
    "accounts come and go": ({}, [put(SALES, ANNA), drop(SALES, ANNA)], []),
    "accounts go and come": (put(SALES, ANNA), [drop(SALES, ANNA), put(SALES, ANNA)], []),
    "a target comes and goes": ({}, [put(DISKS), drop(DISKS)], []),
    "all is removed": (OFFICE | put(DATA, DISKS), [drop(SALES, ANNA, DOCS, DATA, DISKS)], []),
    "two shares get one directory": ({}, [put(Share("a", "/cluster/new"), Share("b", "/cluster/new"))], []),
    "smbd does not start": ({}, [put(OLD)], [SAMBA]),
    "smbd twice does not start": ({}, [put(OLD), put(OLD)], [SAMBA]),
    "the NFS server does not start": ({}, [put(DATA)], [NFS]),
    "an export is refused": (put(DATA), [put(replace(DATA, clients=[BAD_CLIENT]))], []),
}


def play(story, fault, step):
    """Returns False if the story has fewer steps."""
    before, commands, refusing = STORIES[story]
    with closing(Simulation(seed=1)) as simulation:
        world = simulation.world
        assert simulation.change(before)
        world.nodes[-1].refusing.update(refusing)
        world.faults[world.steps + step] = fault
        edits = [partial(completed, changes) for changes in commands]
        simulation.start(edits, delays_s=[40 * index for index in range(len(edits))])
        simulation.wait(40)
        has_struck = not world.faults
        simulation.heal()
        simulation.rest()
    return has_struck


def sweep(story, fault):
    for step in itertools.count(1):
        print(f"{fault.__name__} before step {step}")
        if not play(story, fault, step):
            return


@pytest.mark.parametrize("story", STORIES)
@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(run.power_loss, marks=pytest.mark.release),
        *(
            pytest.param(each, marks=pytest.mark.long)
            for each in (run.kill, run.reboot, run.blackout, run.unmount)
        ),
    ],
)
def test_a_change_ends_well_with_a_fault_before_any_step(story, fault):
    sweep(story, fault)


def test_nodes_that_boot_with_a_broken_configuration_take_the_share_back():
    for step in range(6, 13):  # One of these follows the write to the registry.
        assert play("a share breaks Samba", run.blackout, step)


def test_nodes_that_boot_with_an_export_that_their_servers_refuse_take_it_back():
    assert play("an export is refused", run.blackout, 2)


def test_a_share_does_not_rely_on_another_one_to_create_its_directory():
    assert play("two shares get one directory", run.unmount, 2)


@pytest.mark.parametrize("story", ["accounts come and go", "a target comes and goes"])
def test_a_checker_notices_a_node_that_forgets_what_it_has_begun(monkeypatch, story):
    monkeypatch.setattr(Run, "begin", lambda *_: None)
    with pytest.raises(AssertionError, match=r"^converges:"):
        sweep(story, run.power_loss)


def history_of(changes):
    with closing(Simulation(seed=1)) as simulation:
        assert simulation.change(OFFICE | put(DATA, DISKS))
        simulation.world.history.clear()
        simulation.change(changes)
        return [line.partition(": ")[2] for line in simulation.world.history]


def test_a_change_of_a_user_takes_no_lock_touches_no_server_and_one_commit_of_each_node():
    history = history_of(put(replace(ANNA, description="Anna")))
    assert history.count("commit") == 1 + 3
    assert not [line for line in history if line.startswith(("lock", "reload", "update"))]
    assert sum(line.startswith("NOTICE applied the user 'anna'") for line in history) == 3


def test_only_the_share_that_breaks_samba_is_refused_and_it_is_tried_once():
    history = history_of(put(UNLOADABLE, OLD))
    assert history.count("write Verträge to the registry") == history.count("write old to the registry") == 1
    (warning,) = (line for line in history if line.startswith("WARNING"))
    assert warning.startswith("WARNING refused the share 'Verträge', and rolled it back")


def test_a_node_that_is_off_does_not_cause_a_rollback():
    with closing(Simulation(seed=1)) as simulation:
        simulation.world.nodes[-1].power_off()
        simulation.start([partial(completed, put(OLD))])
        simulation.wait(40)
        simulation.heal()
        simulation.rest()
        assert OLD.key in simulation.checker.accepted and not simulation.checker.refused

# SPDX-License-Identifier: GPL-3.0-or-later
"""Which nodes get pushed copies, and when the records of closed handles are deleted."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import JobKind
from ctdbpy.core.inputs import LinkUp
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import PERSISTENT_HANDLES, Profile
from ctdbpy.wire.records import RecBuffer, RecData, RecordHeader
from ctdbpy.wire.structures import PushRecord
from tests.unit.core.fakes import Harness, several_nodes

NO_PROFILE, OLDER = None, "histories"


def beside(features):
    harness = Harness(several_nodes(3))
    harness.give(LinkUp(1))
    if features is not NO_PROFILE:
        harness.node.state.profiles[1] = Profile.of(1, features=features)
    harness.running_with_all()
    return harness


@pytest.mark.parametrize(("features", "older"), [(PERSISTENT_HANDLES, ()), (NO_PROFILE, (1,)), (OLDER, (1,))])
def test_a_push_goes_to_the_other_members(features, older):
    assert beside(features).records.push_targets == ((1,), older)


@pytest.mark.parametrize(
    ("name", "features", "kind"),
    [
        ("brlock_persistent.tdb", PERSISTENT_HANDLES, JobKind.HANDLES_UPDATE),
        ("brlock_persistent.tdb", OLDER, JobKind.UPDATE),
        ("brlock_persistent.tdb", NO_PROFILE, JobKind.UPDATE),
        ("secrets.tdb", PERSISTENT_HANDLES, JobKind.UPDATE),
    ],
)
def test_only_backups_of_handles_are_pruned_and_only_if_all_nodes_accept_that(name, features, kind):
    harness = beside(features)
    db_id = harness.attach(name, Control.DB_ATTACH_PERSISTENT)
    harness.hold_jobs = True
    harness.send(7, Control.UPDATE_RECORD, RecBuffer(db_id, (RecData.of(b"k", RecordHeader(2), b""),)).pack())
    assert [job.kind for job in harness.held] == [kind]


def test_a_push_to_a_persistent_database_is_refused():
    harness = Harness()
    pushed = PushRecord(1, harness.attach("p.tdb", Control.DB_ATTACH_PERSISTENT), RecordHeader(), b"k", b"v")
    assert "not volatile" in harness.ask(Control.PUSH_RECORD, pushed.pack()).error

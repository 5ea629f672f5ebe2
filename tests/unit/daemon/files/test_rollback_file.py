# SPDX-License-Identifier: GPL-3.0-or-later
"""A daemon returns to its previous configuration unless a change is confirmed."""

from __future__ import annotations

from pathlib import Path

from ctdbpy.daemon.files.rollback_file import RollbackFile, restore_at_start
from ctdbpy.diagnosis.configuration.comparison import reported_warnings
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import TrialRequest, TrialStep
from ctdbpy.wire.structures import ConfigurationOperation, TunableValue
from tests.unit.daemon.conftest import Cluster, wait_until
from tests.unit.daemon.files.test_configuration import addresses_of, configure, give_cluster_file


def test_a_change_stays_only_if_it_is_confirmed(make: Cluster) -> None:
    (daemon,) = make()
    before = give_cluster_file(daemon, addresses_of(daemon))
    daemon.start()
    path, after = daemon.base / "cluster.yaml", f"{before}tunables: {{MonitorInterval: 44}}\n"
    with daemon.connect() as connection:

        def take(step: TrialStep, trial_id: int, limit_s: int = 600) -> str:
            return connection.control(Control.TRY_CONFIGURATION, TrialRequest(step, trial_id, limit_s)).error

        def change(trial_id: int) -> None:
            path.write_text(after)  # An administrator edits the file in place.
            assert not take(TrialStep.BEGIN, trial_id)
            assert not configure(daemon, ConfigurationOperation.STORE, after).problems
            connection.ask(Control.SET_TUNABLE, TunableValue("MonitorInterval", 44))

        def is_reported() -> bool:
            return any(
                "rolled back: it was not confirmed" in each.text for each in reported_warnings(connection)
            )

        change(1)
        assert "another change awaits confirmation" in take(TrialStep.BEGIN, 2)
        assert not take(TrialStep.EXTEND, 1, 0)
        wait_until(is_reported, "the change is rolled back")
        assert (path.read_text(), connection.ask(Control.GET_TUNABLE, "MonitorInterval")) == (before, 15)
        assert Path(f"{path}.rejected").read_text() == after
        assert "not confirmed in time" in take(TrialStep.CONFIRM, 1)
        change(3)
        assert not take(TrialStep.CONFIRM, 3)
        assert (path.read_text(), connection.ask(Control.GET_TUNABLE, "MonitorInterval")) == (after, 44)
        assert not is_reported() and not list(daemon.base.glob("*.before-*"))


def test_a_start_rolls_back_only_the_file_on_trial_of_a_daemon_that_has_ended(tmp_path: Path) -> None:
    path = tmp_path / "cluster.yaml"
    previous = RollbackFile(path, "old")
    previous.save(b"new", 0o644)
    path.write_text("new")
    assert (restore_at_start(path), path.read_text()) == ([], "new"), "its daemon runs"
    (copy,) = tmp_path.glob("*.before-*")
    previous.discard()
    # The previous file, the present one, and what remains. Without a previous one, upstream's files count.
    for old, now, left in (("old", "new", "old"), ("old", "edited", "edited"), ("", "new", None)):
        copy.write_text(old)
        path.write_text(now)
        assert bool(restore_at_start(path)) is (left != now)
        assert (path.read_text() if path.exists() else None, copy.exists()) == (left, False)


def test_an_edit_that_a_dry_run_has_read_is_still_rolled_back(make: Cluster) -> None:
    (daemon,) = make()
    before = give_cluster_file(daemon, addresses_of(daemon))
    daemon.start()
    path, after = daemon.base / "cluster.yaml", f"{before}tunables: {{MonitorInterval: 44}}\n"
    path.write_text(after)
    with daemon.connect() as connection:
        connection.ask(Control.GET_NODES_FILE)
        connection.ask(Control.TRY_CONFIGURATION, TrialRequest(TrialStep.BEGIN, 1, 600))
        assert not configure(daemon, ConfigurationOperation.STORE, after).problems
        connection.ask(Control.TRY_CONFIGURATION, TrialRequest(TrialStep.ROLL_BACK, 1, 0))
    assert path.read_text() == before


def test_each_node_that_shares_the_file_learns_of_its_rollback(tmp_path: Path) -> None:
    path = tmp_path / "cluster.yaml"
    nodes = [RollbackFile(path, "old") for _ in range(3)]
    for each in nodes:
        each.save(b"new", 0o644)
        path.write_text("new")
    assert (restore_at_start(path), path.read_text()) == ([], "new"), "a further node starts"
    assert [each.restore() for each in nodes] == [True] * 3
    assert path.read_text() == "old"


def test_a_node_that_misses_the_confirmation_leaves_a_shared_file_alone(tmp_path: Path) -> None:
    path = tmp_path / "cluster.yaml"
    confirmed, cut_off = RollbackFile(path, "old"), RollbackFile(path, "old")
    for each in (confirmed, cut_off):
        each.save(b"new", 0o644)
    path.write_text("new")
    confirmed.discard()
    assert (cut_off.restore(), path.read_text()) == (False, "new")

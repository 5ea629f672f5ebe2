# SPDX-License-Identifier: GPL-3.0-or-later
"""Copies of the persistent database with different pasts meet. All checkers watch, as in any run."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.core.procedures import Promise
from ctdbpy.core.records.histories import Renumbering, renumbered_history
from ctdbpy.core.recovery.joint_quorum import JointQuorum
from ctdbpy.sim.checkers.invariants import persistent_value
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.faults.lost_disks import HISTORY_FAULTS
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.machine.node_host import SimNodeHost
from ctdbpy.sim.machine.records import LocalDisk
from ctdbpy.sim.runs import RunSpec, run_spec
from ctdbpy.wire.controls import Control

LIMIT_S = 60.0


class Stage:
    """A cluster in which only transactions run, and each node has committed."""

    def __init__(self, nodes: int, **options) -> None:
        self.cluster = SimCluster(1, nodes=nodes, clients=1, everyday=True, **options)
        self.nodes, self.disks = self.cluster.nodes, self.cluster.faults.lost_disks
        self.cluster.boot()
        self.commit(*self.nodes)

    def until(self, is_so) -> None:
        assert self.cluster.world.run_until(is_so, LIMIT_S), "\n".join(self.cluster.world.trace[-30:])

    def serve(self, *nodes: SimNode) -> None:
        """Wait until exactly these nodes of the main site serve."""

        def serves(node: SimNode) -> bool:
            state = node.node.state
            is_map = set(state.lmasters) == {each.pnn for each in nodes if not each.is_remote}
            return state.runstate.name == "RUNNING" and not state.is_recovering and is_map

        self.until(lambda: all(map(serves, nodes)))

    def commit(self, *nodes: SimNode) -> None:
        """Let exactly these nodes serve, and commit a few transactions."""
        self.serve(*nodes)
        self.cluster.start_clients()
        wanted = len(self.cluster.lineage.acknowledged) + 3
        self.until(lambda: len(self.cluster.lineage.acknowledged) >= wanted)

    def pause(self) -> None:
        """No transaction is under way, or begins before the next `commit`."""
        for program in self.cluster._clients:
            program.is_stopped = True
        self.until(
            lambda: all(each.waiting_since_s is None or not each.is_alive for each in self.cluster._clients)
        )
        for node in self.nodes:
            self.cluster.kill_clients(node)

    def waits(self, *nodes: SimNode) -> str:
        """Wait until the leader among these nodes waits, and see that it goes on waiting. Returns why."""

        def why() -> str:
            troubles = (each for node in nodes for each in node.node.state.history.warnings)
            return next((each.text for each in troubles if "may be stale" in each.text), "")

        self.until(why)
        began = [node.node.state.recovery_started_s for node in nodes]
        self.cluster.world.run(12.0)
        assert [node.node.state.recovery_started_s for node in nodes] == began
        assert all(node.node.state.own.is_active and not node.node.state.recovery_failure for node in nodes)
        return why()

    def accept(self, node: SimNode) -> None:
        self.disks.accept_stale(node)

    def replace(self, node: SimNode, *, is_wipe: bool) -> None:
        self.pause()
        done = len(self.cluster.lineage.acknowledged)
        (self.disks.wipe if is_wipe else self.disks.restore)(node)
        self.until(lambda: len(self.cluster.lineage.acknowledged) > done)

    def end(self) -> list[list[str]]:
        """Bring all nodes back, let the checkers judge, and return why each node has kept copies."""
        self.pause()
        self.cluster.faults.heal()
        self.cluster.world.run(1.0)
        self.cluster.converge()
        for checker in self.cluster.checkers:
            checker.check_final_state()
        return [[name.split(".")[3] for name in node.local_disk.kept] for node in self.nodes]


def after_one_another() -> tuple[Stage, SimNode, SimNode]:
    """Two nodes are off. The second one of the result has committed alone before."""
    stage = Stage(2)
    last, first = stage.nodes
    first.power_off()
    stage.commit(last)
    last.power_off()
    return stage, first, last


def test_the_node_that_went_down_first_waits_for_its_peer() -> None:
    stage, first, _last = after_one_another()
    first.boot()
    assert "waiting for node 0," in stage.waits(first)
    assert stage.end() == [[], []]


def test_a_renumbered_node_waits_although_it_has_the_number_of_the_last_one() -> None:
    stage, first, last = after_one_another()
    disks = {first: last.local_disk, last: first.local_disk}
    for node, other in ((first, last), (last, first)):
        # As `daemon.files.renumbering` does at the next start.
        disks[node].history = renumbered_history(disks[node].history, Renumbering(other.pnn, 1))
        node.quorum_config = ""
        stage.disks.replace_disk(node, disks[node], misleads=False)
    last.boot()
    assert f"waiting for node {first.pnn}," in stage.waits(last)
    assert stage.end() == [[], []]


def test_the_node_that_went_down_last_serves_alone() -> None:
    stage, _first, last = after_one_another()
    last.boot()
    stage.commit(last)
    assert stage.end() == [[], []]


def test_a_stale_node_serves_on_command_and_the_other_copy_is_kept() -> None:
    stage, first, _last = after_one_another()
    first.boot()
    stage.waits(first)
    stage.accept(first)
    stage.commit(first)
    assert stage.end() == [["diverged"], []]


def test_a_stale_node_that_has_not_committed_gets_the_newer_copy() -> None:
    stage = Stage(2)
    stage.pause()
    last, first = stage.nodes
    first.power_off()
    stage.commit(last)
    last.power_off()
    first.boot()
    stage.waits(first)
    stage.accept(first)
    stage.serve(first)
    assert stage.end() == [[], []]


@pytest.mark.parametrize("fencing", [False, pytest.param(True, marks=pytest.mark.long)])
def test_an_empty_disk_does_not_make_a_majority(fencing: bool) -> None:
    stage = Stage(3, fencing=fencing)
    emptied, holder, stale = stage.nodes
    stale.power_off()
    stage.commit(emptied, holder)
    emptied.power_off()
    holder.power_off()
    stage.disks.replace_disk(emptied, LocalDisk(), misleads=False)
    emptied.boot()
    stale.boot()
    assert "waiting for node 1," in stage.waits(emptied, stale)
    assert not holder.has_power
    assert stage.end() == [[], [], []]


def test_a_majority_with_one_of_the_last_members_starts_after_a_power_cut() -> None:
    stage = Stage(3)
    away, holder, stale = stage.nodes
    stale.power_off()
    stage.commit(away, holder)
    away.power_off()
    holder.power_off()
    holder.boot()
    stale.boot()
    stage.commit(holder, stale)
    assert stage.end() == [[], [], []]


@pytest.mark.release
def test_nodes_that_were_stopped_know_after_a_power_cut_that_another_one_served() -> None:
    stage = Stage(3)
    last, *witnesses = stage.nodes
    stage.pause()
    for node in witnesses:
        stage.cluster.faults.set_stopped(node, True)
        stage.cluster.node_gone(node)
    stage.commit(last)
    for node in stage.nodes:
        node.power_off()
    for node in witnesses:
        node.boot()
    assert "waiting for node 0," in stage.waits(*witnesses)
    assert stage.end() == [[], [], []]


def test_a_resumed_node_fetches_the_copy_of_the_node_that_was_stopped_last() -> None:
    stage = Stage(2)
    last, first = stage.nodes
    for node, serving in ((first, last), (last, None)):
        stage.pause()
        stage.cluster.faults.set_stopped(node, True)
        stage.cluster.node_gone(node)
        if serving:
            stage.commit(serving)
    stage.until(lambda: last.node.state.is_inactive)
    stage.cluster.faults.set_stopped(first, False)
    stage.serve(first)
    assert persistent_value(first) == persistent_value(last)
    assert stage.end() == [[], []]


def test_a_start_fetches_from_a_stopped_node_what_an_unfinished_recovery_has_committed(monkeypatch) -> None:
    stage = Stage(3)
    cluster = stage.cluster
    stale, *others = stage.nodes
    monkeypatch.setattr(JointQuorum, "change", lambda *_arguments: Promise())
    stale.power_off()
    wanted = len(cluster.lineage.acknowledged) + 3
    stage.until(lambda: len(cluster.lineage.acknowledged) >= wanted)
    for node in others:
        assert node.node.state.is_recovering
        node.power_off()
    monkeypatch.undo()
    stopped = others[0]
    stopped.boot()
    cluster.faults.set_stopped(stopped, True)
    stage.until(lambda: stopped.node.state.is_inactive)
    stale.boot()
    stage.serve(stale)
    assert persistent_value(stale) == persistent_value(stopped)
    assert stage.end() == [[], [], []]


def test_a_node_with_an_empty_disk_fetches_the_databases_of_a_stopped_node() -> None:
    stage = Stage(2)
    stopped, emptied = stage.nodes
    stage.pause()
    stage.cluster.faults.set_stopped(stopped, True)
    stage.cluster.node_gone(stopped)
    stage.serve(emptied)
    stage.disks.empty_disk(emptied)
    stage.until(lambda: emptied.is_up)
    stage.serve(emptied)
    assert persistent_value(emptied) == persistent_value(stopped) > 0
    assert stage.end() == [[], []]


@pytest.mark.parametrize("is_wipe", [False, True], ids=["restore", "wipe"])
@pytest.mark.parametrize("blackout", [False, True], ids=["members serve", "all boot"])
def test_a_node_that_was_away_does_not_undo_a_restore_or_wipe(is_wipe: bool, blackout: bool) -> None:
    stage = Stage(3)
    *members, away = stage.nodes
    stage.pause()
    away.power_off()
    stage.serve(*members)
    stage.replace(members[0], is_wipe=is_wipe)
    value = persistent_value(members[0])
    for node in members if blackout else ():
        node.power_off()
    assert stage.end() == [[], [], []]
    assert [persistent_value(node) for node in stage.nodes] == [value] * 3


@pytest.mark.parametrize(
    "is_wipe", [pytest.param(False, marks=pytest.mark.long), True], ids=["restore", "wipe"]
)
def test_a_remote_node_that_was_cut_off_does_not_undo_a_restore_or_wipe(is_wipe: bool) -> None:
    stage = Stage(3, remote=1)
    stage.pause()
    stage.cluster.network.cut_wan()
    stage.until(lambda: all(not node.node.state.sites.members for node in stage.nodes[:2]))
    stage.replace(stage.nodes[0], is_wipe=is_wipe)
    value = persistent_value(stage.nodes[0])
    stage.cluster.request_recovery(stage.nodes[0])
    assert stage.end() == [[], [], []]
    assert [persistent_value(node) for node in stage.nodes] == [value] * 3


@pytest.mark.parametrize("blackout", [False, True], ids=["members serve", "all boot"])
def test_a_foreign_machine_with_more_commits_loses_and_keeps_its_copy(blackout: bool) -> None:
    stage = Stage(2)
    foreign, member = stage.nodes
    foreign.power_off()
    stage.commit(member)
    if blackout:
        member.power_off()
    stage.disks.replace_disk(foreign, stage.disks.make_foreign_disk(foreign), misleads=False)
    if blackout:
        # The foreign machine would not wait: it was the last of its own cluster.
        member.boot()
    assert stage.end() == [["foreign"], []]


def test_a_commit_waits_for_the_history_file_and_a_failover_does_not(monkeypatch: pytest.MonkeyPatch) -> None:
    stage = Stage(2)
    lost, survivor = stage.nodes
    stage.pause()
    write, held = SimNodeHost.store_history, []
    monkeypatch.setattr(SimNodeHost, "store_history", lambda *arguments: held.append(arguments))
    lost.power_off()
    stage.serve(survivor)
    before = len(stage.cluster.lineage.acknowledged)
    stage.cluster.start_clients()
    stage.cluster.world.run(2.0)
    assert len(stage.cluster.lineage.acknowledged) == before
    (arguments,) = held
    write(*arguments)
    stage.commit(survivor)
    assert len(held) == 1


def test_a_commit_does_not_wait_for_a_hung_disk_whose_node_was_left_out(monkeypatch) -> None:
    stage = Stage(3)
    *others, hung = stage.nodes
    stage.pause()
    for node in others:
        node.node.state.tunables = replace(node.node.state.tunables, control_timeout=1000)
    monkeypatch.setattr(hung.node.components.commits, "_write", lambda *_arguments: Promise())
    stage.cluster.start_clients()
    stage.cluster.kill_clients(hung)
    stage.until(
        lambda: any(each.committing for node in others for each in node.node.state.databases.values())
    )
    stage.cluster.world.run(1.0)
    stage.cluster.faults.set_stopped(hung, True)
    stage.cluster.node_gone(hung)
    stage.commit(*others)


def test_a_disk_from_a_snapshot_is_only_outdated() -> None:
    stage = Stage(3)
    old, *members = stage.nodes
    snapshot = old.local_disk.snapshot()
    stage.commit(*stage.nodes)
    old.power_off()
    stage.commit(*members)
    stage.disks.replace_disk(old, snapshot, misleads=False)
    assert stage.end() == [[], [], []]


def test_a_file_that_was_replaced_by_hand_does_not_inherit_the_history() -> None:
    stage = Stage(2)
    changed, member = stage.nodes
    stage.pause()
    stage.cluster.shut_down(changed)
    stage.until(lambda: not changed.is_up)
    stage.serve(member)
    changed.local_disk.databases = stage.disks.make_foreign_disk(changed).databases
    assert stage.end() == [["unknown"], []]


def test_the_last_node_waits_if_its_file_is_missing() -> None:
    stage, _first, last = after_one_another()
    stage.disks.replace_disk(last, LocalDisk({}, last.local_disk.history), misleads=False)
    last.boot()
    assert "waiting for node 1," in stage.waits(last)
    assert stage.end() == [[], []]


@pytest.mark.release
def test_the_old_main_site_keeps_its_copies_after_a_promotion() -> None:
    stage = Stage(3, remote=1)
    *main, remote = stage.nodes
    stage.cluster.network.cut_wan()
    stage.until(lambda: remote.node.state.is_recovering)
    stage.commit(*main)
    for node in main:
        node.power_off()
    stage.cluster.history.may_be_stale = True
    stage.cluster.send_control(remote, Control.PROMOTE)
    stage.until(lambda: not remote.is_remote)
    stage.commit(remote)
    assert stage.end() == [["diverged"], ["diverged"], []]


@pytest.mark.long
@pytest.mark.parametrize("nodes", [2, 3])
@pytest.mark.parametrize("fault", [name for name, _ in HISTORY_FAULTS])
def test_each_fault_loses_nothing_in_silence(fault: str, nodes: int) -> None:
    result = run_spec(RunSpec(1, nodes, 8, (fault, "blackout", "power", "revive"), everyday=True))
    assert not result.failure, f"{result.failure}\n{result.spec.command}"


def test_accepting_an_unreachable_site_does_not_accept_stale_databases() -> None:
    stage = Stage(3, remote=1)
    last, first, remote = stage.nodes
    remote.power_off()
    first.power_off()
    stage.commit(last)
    last.power_off()
    first.boot()
    stage.until(lambda: any("promoted" in each.text for each in first.node.state.history.warnings))
    stage.cluster.send_control(first, Control.ACCEPT_STALE)
    assert "waiting for node 0," in stage.waits(first)

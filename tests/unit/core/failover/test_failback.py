# SPDX-License-Identifier: GPL-3.0-or-later
"""With NoIPFailback = 2, a move that only restores the balance breaks no lock and no writer."""

from __future__ import annotations

import json

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core.effects import AddAddress, DrainConnections, HoldReplies, RunAction, SendMessage
from ctdbpy.core.failover import failback
from ctdbpy.core.failover.allocation import Algorithm
from ctdbpy.core.inputs import ActionFinished, ClientConnected
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import GUARDED_FAILBACK
from ctdbpy.wire.srvids import SRVID_FAILBACK_NOW, SRVID_TAKEOVER_RUN
from ctdbpy.wire.structures import PublicIp, SockAddr, SrvidMessage
from ctdbpy.wire.tunables import FAILBACK_WAITS, Tunables
from tests.unit.core.addressed import LINES, Addressed
from tests.unit.core.failover.test_connections import tcp
from tests.unit.core.fakes import of_kind

SMBD = 101
LOCKED, UNLOCKED = (ActionFinished(0, json.dumps(pids).encode()) for pids in ([SMBD], [SMBD + 1]))
RUN = SrvidMessage(0, 0).pack()


class Scene:
    """A node is disabled, and one of its addresses has got an SMB client on another node, the holder."""

    def __init__(self, answer, *, count=3, mode=FAILBACK_WAITS, algorithm=Algorithm.LCP2):
        tunables = Tunables(pause_tolerance=0, no_ip_failback=mode, ip_alloc_algorithm=algorithm)
        self.cluster = cluster = Addressed(public_addresses=LINES[:count], tunables=tunables)
        self.before = cluster.holders()
        self.owner = (cluster.leader + 1) % 3
        self.address = min(each for each, pnns in self.before.items() if pnns == [self.owner])
        self.order(self.owner, Control.DISABLE_NODE)
        self.pnn = self.place
        self.holder = cluster.nodes[self.pnn]
        self.holder.action_result = answer
        self.holder.connect()
        cluster.give(self.pnn, ClientConnected(SMBD, SMBD, 0, "smbd[198.51.100"))
        for opcode, data in (
            (Control.REGISTER_SRVID, b""),
            (Control.TCP_CLIENT, tcp(address=self.address).pack()),
        ):
            srvid = SMBD if opcode is Control.REGISTER_SRVID else 0
            cluster.tell(self.holder, self.holder.send(SMBD, opcode, data, srvid=srvid)[1])
        self.holder.effects.clear()

    def order(self, pnn, opcode, data=b""):
        self.cluster.send(pnn, opcode, data)
        self.cluster.advance(2)

    def bring_owner_back(self):
        self.order(self.owner, Control.ENABLE_NODE)
        return self

    def answer_check(self, answer):
        """End the holder's last action, which has hung so far."""
        request_id = of_kind(self.holder.effects, RunAction)[-1].request_id
        self.cluster.give(self.pnn, ActionFinished(request_id, answer.result))

    @property
    def place(self):
        (pnn,) = self.cluster.holders()[self.address]
        return pnn

    @property
    def waiting(self):
        """What the status says, by all nodes."""
        warnings = (each for node in self.cluster.nodes for each in node.node.state.history.warnings)
        return [each.condition.subject for each in warnings if each.condition.code == codes.FAILBACK_WAITS]

    @property
    def is_client_disturbed(self):
        is_told_to_exit = any(each.srvid == SMBD for each in of_kind(self.holder.effects, SendMessage))
        return is_told_to_exit or self.address in self.addresses_of(DrainConnections)

    def addresses_of(self, kind):
        return [each.address for each in of_kind(self.holder.effects, kind)]


@pytest.mark.parametrize("algorithm", Algorithm)
@pytest.mark.parametrize("count", [3, 12])
def test_only_the_address_with_a_lock_waits_and_it_returns_when_the_lock_is_gone(algorithm, count):
    scene = Scene(LOCKED, count=count, algorithm=algorithm).bring_owner_back()
    scene.cluster.advance(20)
    assert scene.cluster.holders() == scene.before | {scene.address: [scene.pnn]}
    assert scene.waiting == [scene.address]
    assert not scene.is_client_disturbed and scene.address not in scene.addresses_of(HoldReplies)
    scene.holder.action_result = UNLOCKED
    scene.cluster.advance(8)
    assert scene.cluster.holders() == scene.before
    assert not scene.waiting
    checks = len(of_kind(scene.holder.effects, RunAction))
    scene.cluster.advance(20)
    assert len(of_kind(scene.holder.effects, RunAction)) == checks


def test_without_the_setting_a_failback_asks_nothing():
    scene = Scene(LOCKED, mode=0).bring_owner_back()
    assert scene.place == scene.owner
    assert not of_kind(scene.holder.effects, RunAction)


def test_no_new_client_gets_in_while_an_unused_address_fails_back():
    scene = Scene(None)
    scene.cluster.tell(scene.holder, scene.holder.hang_up(SMBD))
    scene.bring_owner_back()
    assert scene.place == scene.owner
    assert [each.ports for each in of_kind(scene.holder.effects, HoldReplies)] == [(445,)]


def test_a_client_without_locks_delays_nothing():
    scene = Scene(UNLOCKED).bring_owner_back()
    assert scene.place == scene.owner and not scene.waiting


@pytest.mark.parametrize(
    "answer", [None, ActionFinished(0, error="smbstatus failed"), ActionFinished(0, b"7")]
)
def test_unknown_locks_count_as_locks(answer):
    scene = Scene(answer).bring_owner_back()
    scene.cluster.advance(20)
    assert scene.place == scene.pnn and scene.waiting == [scene.address]
    assert not of_kind(scene.holder.effects, HoldReplies)


@pytest.mark.parametrize("second_answer", [LOCKED, None])
def test_a_lock_that_comes_between_the_question_and_the_move_keeps_the_address(second_answer):
    scene = Scene(None).bring_owner_back()
    scene.answer_check(UNLOCKED)
    assert of_kind(scene.holder.effects, HoldReplies)
    if second_answer:
        scene.answer_check(second_answer)
    scene.cluster.advance(failback.HOLD_TIMEOUT_S + 1)
    assert scene.place == scene.pnn and scene.waiting == [scene.address]
    assert not scene.is_client_disturbed
    assert scene.addresses_of(AddAddress) == [scene.address]
    for node in scene.cluster.nodes:
        assert node.node.components.addresses.table.entries[scene.address].pnn == scene.pnn


def test_an_order_to_release_overrides_a_failback_that_is_being_refused():
    scene = Scene(None).bring_owner_back()
    scene.answer_check(UNLOCKED)
    reqid = scene.cluster.send(
        scene.pnn, Control.RELEASE_IP, PublicIp(scene.owner, SockAddr(scene.address)).pack()
    )
    scene.answer_check(LOCKED)
    assert [each.status for each in scene.holder.replies(scene.holder.effects, reqid)] == [0]
    assert scene.is_client_disturbed


def test_only_a_forced_run_moves_the_address():
    scene = Scene(LOCKED).bring_owner_back()
    scene.cluster.message(SRVID_TAKEOVER_RUN, RUN)
    assert scene.place == scene.pnn
    scene.cluster.message(SRVID_FAILBACK_NOW, RUN)
    assert scene.place == scene.owner and not scene.waiting


def test_an_address_leaves_a_node_that_cannot_keep_it_in_spite_of_locks():
    scene = Scene(LOCKED).bring_owner_back()
    scene.order(scene.pnn, Control.DISABLE_NODE)
    assert scene.place == scene.owner and not scene.waiting


def test_a_new_leader_goes_on_waiting_and_then_finishes_the_failback():
    scene = Scene(LOCKED, count=12).bring_owner_back()
    leader = scene.cluster.leader
    scene.order(leader, Control.SET_RECMASTERROLE, bytes(4))
    scene.cluster.advance(8)
    assert scene.cluster.leader != leader
    assert scene.place == scene.pnn and scene.waiting == [scene.address]
    scene.holder.action_result = UNLOCKED
    scene.cluster.advance(8)
    assert scene.cluster.holders() == scene.before


def test_a_node_of_an_older_release_keeps_its_addresses_until_the_run_is_forced(monkeypatch):
    scene = Scene(UNLOCKED)
    state = scene.cluster.nodes[scene.cluster.leader].node.state
    has_feature = type(state).has_feature
    monkeypatch.setattr(
        type(state), "has_feature", lambda *given: given[2] != GUARDED_FAILBACK and has_feature(*given)
    )
    scene.bring_owner_back()
    assert scene.place == scene.pnn and scene.waiting == [scene.address]
    scene.cluster.message(SRVID_FAILBACK_NOW, RUN)
    assert scene.place == scene.owner

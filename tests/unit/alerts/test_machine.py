# SPDX-License-Identifier: GPL-3.0-or-later
"""Three watchers on virtual time: who tells which receiver what."""

from __future__ import annotations

import pytest

from ctdbpy.alerts.delivery import mask
from ctdbpy.alerts.journal import Journal
from ctdbpy.alerts.machine import BEGIN_S, INTERVAL_S, Alerter
from ctdbpy.alerts.view import OUTAGE, View
from ctdbpy.diagnosis.checks.findings import Cause, Finding, Level


def seeing(*keys, reporters=(), **fields):
    return View(
        {key: Finding(Level.ERROR, Cause.TROUBLE, key, reporters=reporters) for key in keys}, **fields
    )


CUT_OFF = seeing(OUTAGE, is_complete=False, is_in_service=False)
ALL = (0, 1, 2)


class Watchers:
    def __init__(self, receivers=("mail",)):
        self.nodes = [Alerter(pnn, Journal()) for pnn in ALL]
        self.receivers, self.now_s = receivers, 1000.0
        self.reaches = lambda pnn, receiver: True

    def run(self, parts, seconds=90):
        """parts: the nodes that hear each other, with their view. Returns the messages that arrive."""
        arrived = []
        for _ in range(int(seconds / INTERVAL_S)):
            self.now_s += INTERVAL_S
            for part, view in parts.items():
                steps = [(pnn, self.nodes[pnn].step(self.now_s, 0, view, self.receivers)) for pnn in part]
                for pnn, sends in steps:
                    for send in sends:
                        if (works := self.reaches(pnn, send.receiver)) is not None:
                            self.nodes[pnn].on_result(self.now_s, send, problem="" if works else "refused")
                        arrived += [f"{pnn}{'+' if send.finding else '-'}{send.key}"] * bool(works)
                    for other in part:
                        self.nodes[other].on_heartbeat(self.now_s, self.nodes[pnn].heartbeat())
        return arrived


def test_a_condition_has_one_beginning_and_one_end_although_its_sender_is_lost():
    watchers = Watchers()
    assert watchers.run({ALL: seeing("quota")}) == ["0+quota"]
    assert watchers.run({(1, 2): seeing("quota", "node 0")}) == ["1+node 0"]
    assert watchers.run({(1, 2): seeing("node 0")}) == ["1-quota"]
    assert watchers.run({ALL: seeing()}) == ["0-node 0"]


def test_a_sender_that_is_lost_before_it_has_told_the_others_causes_one_repeat():
    watchers = Watchers()
    watchers.run({ALL: seeing()})
    assert watchers.run({ALL: seeing("quota")}, seconds=BEGIN_S) == []
    assert watchers.run({(0,): seeing("quota")}, seconds=INTERVAL_S) == ["0+quota"]
    assert watchers.run({(1, 2): seeing("quota")}) == ["1+quota"]
    assert watchers.run({ALL: seeing("quota")}) == []
    assert watchers.run({ALL: seeing()}) == ["0-quota"]


def test_each_part_tells_of_a_lost_quorum_and_nothing_ends_meanwhile():
    watchers = Watchers()
    watchers.run({ALL: seeing("quota")})
    assert watchers.run({(pnn,): CUT_OFF for pnn in ALL}) == ["0+outage", "1+outage", "2+outage"]
    assert watchers.run({ALL: seeing("quota")}) == ["0-outage"]


def test_short_faults_and_short_repairs_cause_no_message():
    watchers = Watchers()
    assert watchers.run({ALL: seeing("link")}, 15) + watchers.run({ALL: seeing()}) == []
    watchers.run({ALL: seeing("link")})
    assert watchers.run({ALL: seeing()}, 25) + watchers.run({ALL: seeing("link")}) == []


def test_a_paused_sender_repeats_nothing():
    watchers = Watchers()
    watchers.run({ALL: seeing("quota")}, 15)
    assert watchers.run({(1, 2): seeing("quota")}) == ["1+quota"]
    assert watchers.run({ALL: seeing("quota")}) == []


def test_the_report_of_a_lost_node_does_not_end():
    watchers = Watchers()
    watchers.run({ALL: seeing("disk", reporters=(2,))})
    assert watchers.run({(0, 1): seeing(unchecked=[2])}) == []
    assert watchers.run({ALL: seeing()}) == ["0-disk"]


def test_another_node_sends_if_the_first_has_no_route():
    watchers = Watchers()
    watchers.reaches = lambda pnn, _receiver: pnn == 2
    assert watchers.run({ALL: seeing("port")}) == ["2+port"]
    assert [each.failing for each in watchers.nodes] == [[]] * 3


def test_a_receiver_that_hangs_delays_no_other():
    watchers = Watchers(["chat", "mail"])
    watchers.reaches = lambda _pnn, receiver: receiver == "mail" or None
    assert watchers.run({ALL: seeing("quota")}, 25) == ["0+quota"]


def test_a_dead_receiver_is_reported_and_catches_up_once():
    watchers = Watchers()
    watchers.reaches = lambda _pnn, _receiver: False
    watchers.run({ALL: seeing("quota")}, 600)
    assert [each.failing for each in watchers.nodes] == [["mail"]] * 3
    watchers.reaches = lambda _pnn, _receiver: True
    assert [each[1:] for each in watchers.run({ALL: seeing("quota")}, 200)] == ["+quota"]
    assert [each.failing for each in watchers.nodes] == [[]] * 3


@pytest.mark.parametrize("data", [b"", b"[]", b'{"pnn": 1, "ranks": {}, "digest": 0, "journal": [[1]]}'])
def test_a_damaged_heartbeat_is_ignored(data):
    watchers = Watchers()
    watchers.nodes[0].on_heartbeat(watchers.now_s, data)
    assert watchers.run({ALL: seeing("quota")}) == ["0+quota"]


def test_an_error_keeps_no_word_of_the_url():
    text = "Token s3cret@x was refused by Chat.example"
    assert mask(text, "json://u:s3cret%40x@chat.example") == "Token *@* was refused by *.*"


def test_the_loss_of_a_disabled_node_is_told_and_a_slow_return_is_not():
    watchers = Watchers()
    stages = (["lost node 2"], ["node 2"], [], ["node 2"], ["lost node 2"])
    told = [watchers.run({(0, 1): seeing(*keys)}) for keys in stages]
    assert told == [["0+lost node 2"], [], ["0-lost node 2"], ["0+node 2"], ["0+lost node 2"]]

# SPDX-License-Identifier: GPL-3.0-or-later
"""A receiver's state follows its tests and its deliveries."""

from __future__ import annotations

import pytest

from ctdbpy.alerts import node_files, receivers
from ctdbpy.alerts.journal import FAILING
from ctdbpy.nas import receiver_urls
from ctdbpy.runtime.node import Node
from tests.unit.runtime.stage import Stage


@pytest.fixture
def node(tmp_path):
    node = Node.from_environment(Stage(tmp_path).environ)
    receiver_urls.URLS.write(node, {"mail": "mailto://secret"})
    return node


def state(node):
    found = receivers.describe(node)["mail"]
    # The commands of older releases unpack this.
    assert receivers.list_(node) == {"mail": ("mailto", found["is_failing"])}
    assert node_files.failing(node) == ["mail"] * found["is_failing"]
    return found["is_failing"], bool(found["checked_s"]), found["problem"]


def deliver(node, problem):
    """What the watcher does."""
    journal = node_files.read_journal(node)
    journal.note_attempt("mail", 5, problem)
    node_files.DELIVERIES.write(node, node_files.Deliveries(journal.rows(), []))


def test_the_last_test_or_delivery_decides_whatever_the_clocks_say(node):
    assert state(node) == (False, False, "")
    receivers.note_test(node, name="mail", problem="refused", after=0)
    assert state(node) == (True, True, "refused")
    deliver(node, "")
    assert state(node) == (False, True, "")
    deliver(node, "timed out")
    assert state(node) == (True, True, "timed out")
    receivers.note_test(node, name="mail", problem="", after=0)
    assert state(node) == (False, True, "")


def test_a_new_url_is_untested(node):
    deliver(node, "refused")
    node_files.note_attempts(node, ["mail"], 0, "")
    assert state(node) == (False, False, "")


def test_a_failure_that_another_node_tells_late_does_not_undo_a_good_test(node):
    receivers.note_test(node, name="mail", problem="", after=3)
    node_files.DELIVERIES.write(node, node_files.Deliveries([["mail", FAILING, 3, 5, "refused", []]], []))
    assert state(node) == (False, True, "")

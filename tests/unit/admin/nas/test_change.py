# SPDX-License-Identifier: GPL-3.0-or-later
"""What a command reports if its time ends before the nodes are done."""

from __future__ import annotations

import itertools
from types import SimpleNamespace

import pytest

from ctdbpy.admin.nas import change
from ctdbpy.errors import ClientError
from ctdbpy.nas.document import Document


def watch(monkeypatch, failures):
    monkeypatch.setattr(change, "time", SimpleNamespace(monotonic=itertools.count().__next__))
    monkeypatch.setattr(change, "run_here", lambda *_, **__: {"waits_for": [1], "failures": failures})
    outcome = change.Outcome(Document())
    change.watch(SimpleNamespace(limit_s=5, progress=print), 1, outcome)
    return outcome


def test_a_change_that_a_node_has_yet_to_apply_succeeds_with_a_warning(monkeypatch):
    outcome = watch(monkeypatch, [])
    outcome.require_success("cannot share")
    assert "node 1 has not applied it yet" in outcome.warning


def test_a_refused_change_fails_although_its_rollback_is_still_under_way(monkeypatch):
    outcome = watch(monkeypatch, [("share/docs", 2, "smbd does not start")])
    with pytest.raises(ClientError, match="node 2: smbd does not start; the rollback has not reached"):
        outcome.require_success("cannot share")

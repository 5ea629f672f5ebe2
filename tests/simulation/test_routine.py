# SPDX-License-Identifier: GPL-3.0-or-later
"""Nodes that treat the steps of a recovery as routine, as they do with many databases, survive all faults."""

from __future__ import annotations

import pytest

from ctdbpy.core import routine
from ctdbpy.sim import runs


@pytest.mark.parametrize("wanted", runs.make_specs(1, 4, nodes=3, addresses=2), ids=lambda each: each.seed)
def test_no_checker_objects(wanted, monkeypatch):
    monkeypatch.setattr(routine, "MANY_DATABASES", 0)
    assert runs.run_spec(wanted).failure == ""

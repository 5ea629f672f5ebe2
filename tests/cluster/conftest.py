# SPDX-License-Identifier: GPL-3.0-or-later
"""Fixtures that several files of cluster tests use."""

from __future__ import annotations

from collections.abc import Callable

import pytest


@pytest.fixture(params=["quick", pytest.param("default tunables", marks=pytest.mark.long)])
def timeouts(request: pytest.FixtureRequest) -> Callable[..., dict[str, int]]:
    """Runs a test of fencing twice: with the test's own timeouts, and in --long with the shipped ones.

    `timeouts(**own)` returns the tunables for the run. `Cluster` needs `tolerates_pauses=True` with them.
    """
    return lambda **own: {"PauseTolerance": 0, **own} if request.param == "quick" else {}

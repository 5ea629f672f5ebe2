# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's counters in the units and limits of Prometheus."""

from __future__ import annotations

from ctdbpy.api import metrics
from ctdbpy.wire.statistics import LockStatistics


def test_a_wait_for_a_lock_is_counted_at_its_length() -> None:
    """The daemon puts a wait of half a second into its bucket 3, one of 40 s into bucket 9."""
    waits = [0] * 16
    waits[3] = waits[9] = waits[10] = 1
    histogram = metrics.lock_wait_histogram(
        [((), LockStatistics(buckets=tuple(waits)))], [], "lock_wait_seconds"
    )
    below = {sample.labels["le"]: sample.value for sample in histogram.samples if "le" in sample.labels}
    assert (below["0.1"], below["1.0"]) == (0, 1)
    assert (below["32.0"], below["64.0"], below["+Inf"]) == (1, 2, 3)

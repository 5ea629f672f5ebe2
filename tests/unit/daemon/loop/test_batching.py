# SPDX-License-Identifier: GPL-3.0-or-later
"""When the daemon waits for batches of packets, and when it takes each at once."""

from __future__ import annotations

from ctdbpy.daemon.loop.batching import Batching


def share_of_batching(plain_rate, batched_rate):
    """Play a minute of traffic whose rate depends on the decision."""
    batching, now_us, batched_us = Batching(), 0, 0
    while now_us < 60_000_000:
        gap_us = 1_000_000 // (batched_rate if batching.is_wanted else plain_rate)
        now_us += gap_us
        batched_us += gap_us * batching.is_wanted
        batching.note(1, now_us)
    return batched_us / now_us


def test_light_traffic_is_served_at_once():
    assert share_of_batching(500, 500) == 0


def test_dense_traffic_is_batched():
    assert share_of_batching(3000, 4000) > 0.99


def test_batching_is_rarely_tried_beside_a_program_that_keeps_the_processor():
    assert 0 < share_of_batching(3000, 300) < 0.02

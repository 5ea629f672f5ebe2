# SPDX-License-Identifier: GPL-3.0-or-later
"""What connections without credentials may cost."""

from __future__ import annotations

import asyncio

import pytest

from ctdbpy.api.admission import CONNECTIONS_MAX, Admission, Peer
from ctdbpy.api.audit import REFUSALS_MAX, RefusalLog


@pytest.mark.parametrize("size", [1, 7, 24, 33, 1000])
def test_calls_are_counted_and_data_is_unchanged_however_it_is_split(size):
    data = bytes(24) + b"".join(bytes([0, 0, 20, kind, 0, 0, 0, 0, 1]) + b"\1" * 20 for kind in (4, 1, 0, 1))
    peer = Peer("192.0.2.1")

    async def chunks():
        for start in range(0, len(data), size):
            yield data[start : start + size]

    async def forward():
        return b"".join([each async for each in Admission().meter_grpc(peer, chunks())])

    assert (asyncio.run(forward()), peer.calls) == (data, 2)


def test_strangers_do_not_evict_a_connection_with_credentials():
    admission, peers = Admission(), [Peer("192.0.2.1") for _ in range(CONNECTIONS_MAX + 1)]
    peers[0].trust()
    for peer in peers:
        admission.add(peer)
    assert [peer for peer in peers if peer.evicted.is_set()] == [peers[1]]


def test_refusals_are_rate_limited_and_counted(caplog):
    async def refuse():
        refusals = RefusalLog()
        for line in ["same"] * 99 + [str(number) for number in range(REFUSALS_MAX + 4)]:
            refusals.add(line)
        refusals.flush()

    with caplog.at_level("INFO", "ctdbpy.api.audit"):
        asyncio.run(refuse())
    assert caplog.messages[REFUSALS_MAX:] == ["same (99 times in all)", "5 other refusals were not logged"]

# SPDX-License-Identifier: GPL-3.0-or-later
"""Records of NFS clients that hold locks, and their limits."""

from __future__ import annotations

import pytest

from ctdbpy.errors import ClientError
from ctdbpy.services.nfs import shared_state
from ctdbpy.services.nfs.shared_state import LockingClient, SharedState


def test_clients_without_end_do_not_fill_every_nodes_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    recorded = [LockingClient("192.0.2.1", "", 1), LockingClient("192.0.2.2", "", 1)]
    monkeypatch.setattr(shared_state, "HOLDERS_MAX", 2)
    monkeypatch.setattr(SharedState, "holders", lambda _self: recorded)
    monkeypatch.setattr(
        SharedState,
        "recorded_epoch",
        lambda _self, holder: next((each.epoch for each in recorded if each == holder), None),
    )
    records = object.__new__(SharedState)
    with pytest.raises(ClientError, match="cannot record more NFS clients: 2 hold locks already"):
        records.record_holders([LockingClient("192.0.2.3", "", 1)])

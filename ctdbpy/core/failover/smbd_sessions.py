# SPDX-License-Identifier: GPL-3.0-or-later
"""Kills an smbd with a client where the message RELEASE_IP would let it destroy the locks of others.

That message asks smbd to exit. But smbd first finishes the request that it is in, and what it waits for from
the daemon fails. Two cases are unsafe:

- It has asked whether a lock's holder exists. It takes the failure for "no", and removes that holder.
- A recovery has gone on without its node. It still believes that it has locked a file's records, and stores
  what it has read before over what other nodes have stored since.

Source: docs/decisions/026.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ctdbpy.core.effects import KillProcess, LogLevel
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import Client, State

_POLL_S: Final = 0.1


def kill_stale(state: State) -> None:
    """This node was left out, and its databases are still frozen. Its sessions have been reset."""
    serving = (each for each in state.clients.values() if each.has_served)
    _kill(state, serving, "this node was left out of the cluster")


async def prepare_release(state: State, runner: Runner, address: str) -> None:
    """Wait until no smbd at this address can be waiting for a silent node, or else kill them."""
    until_s = state.now_s + state.tunables.takeover_timeout
    while _smbds(_clients_at(state, address)) and (silent := _silent_nodes(state)):
        if state.now_s >= until_s:
            _kill(state, _clients_at(state, address), f"{address} leaves while node {min(silent)} is silent")
            return
        await runner.sleep(_POLL_S)


def _silent_nodes(state: State) -> set[int]:
    """The nodes whose sessions may go on, but that answer no question now."""
    owners = state.membership.lock_owners - {state.pnn}
    return {pnn for pnn in owners if pnn in state.liveness.late or pnn not in state.linked}


def _clients_at(state: State, address: str) -> list[Client]:
    clients = state.clients.values()
    return [client for client in clients if any(each.dst.host == address for each in client.connections)]


def _smbds(clients: Iterable[Client]) -> list[Client]:
    return [each for each in clients if each.program.startswith("smbd") and each.pid and not each.is_killed]


def _kill(state: State, clients: Iterable[Client], reason: str) -> None:
    if smbds := _smbds(clients):
        state.log(
            LogLevel.NOTICE, f"killed {len(smbds)} smbd processes that have lost their clients: {reason}"
        )
    for client in smbds:
        client.is_killed = True
        state.emit(KillProcess(client.pid))

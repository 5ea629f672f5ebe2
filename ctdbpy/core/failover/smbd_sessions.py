# SPDX-License-Identifier: GPL-3.0-or-later
"""Ends an smbd that loses its client, so that it does no harm to the locks of other clients.

Source: docs/decisions/026.
"""

from __future__ import annotations

from ctdbpy.core.effects import DropClient, KillProcess, LogLevel
from ctdbpy.core.model.parts import Part
from ctdbpy.core.state import Client, State
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.samba_messages import MSG_SHUTDOWN, message_header
from ctdbpy.wire.srvids import SRVID_RELEASE_IP
from ctdbpy.wire.structures import Connection


def shut_down(state: State, address: str) -> None:
    """Ask each smbd at this address to exit after its current request. Call this before RELEASE_IP is sent.

    smbd must not get RELEASE_IP: that message makes its current or next call to the daemon fail. smbd takes
    the failure for "the lock's holder is dead" or "the file has no locks", and acts on that.
    """
    for client in _smbds(state):
        if any(each.dst.host == address for each in client.connections):
            _ask_to_exit(state, client)


def shut_down_at_fixed_addresses(state: State) -> None:
    """Ask each smbd with a client at an address of the host itself to exit."""
    for client in state.clients.values():
        if client.fixed_peers and _is_smbd(client):
            _ask_to_exit(state, client)


def include_fixed_addresses(state: State) -> None:
    """From now on, treat the clients at the host's own addresses like those at public ones."""
    for client in state.clients.values():
        client.has_served |= bool(client.fixed_peers) and _is_smbd(client)


def kill_if_inactive(state: State) -> None:
    """On a banned or stopped node smbd cannot close its files, and its locks count as long as it exists.

    The databases are frozen first, so that no smbd dies while it stores a record. Without its disk or its
    storage, the node may never get that far. And a hung smbd has to be gone before its client reconnects:
    the new smbd asks only once whether the old one exists, and then waits for it to end its session.
    """
    if not state.is_inactive:
        return
    parts, databases = state.parts, state.databases.values()
    is_confirmed = parts.fault or (parts.has_lost_storage and state.own.flags & NodeFlag.BANNED)
    has_lost_storage = bool(is_confirmed and parts.probes.get(Part.STORAGE))
    if parts.has_disk_error or has_lost_storage or all(each.is_frozen for each in databases):
        _kill(state, "this node is banned or stopped")
    for client in state.clients.values() if has_lost_storage else ():
        if client.is_killed and not client.is_dropped:
            # It cannot exit while it waits in the kernel. Without its connection, it counts as dead.
            client.is_dropped = True
            state.emit(DropClient(client.client_id, "it was killed, and may hang in the file system"))


def kill_if_cut_off(state: State) -> None:
    """A silent node has reset its clients. Their smbd processes still hold locks in the file system.

    They cannot exit by themselves, because closing a file needs a record.
    """
    reason = "this node has lost the main site" if state.own.is_remote else state.lease.exclusion_reason
    if reason and state.lease.suspended and all(each.is_frozen for each in state.databases.values()):
        _kill(state, reason)


def kill_stale(state: State) -> None:
    """This node was left out, and its databases are still frozen. Its sessions have been reset.

    An smbd in the middle of a request would store what it has read before over what others have stored since.
    """
    _kill(state, "this node was left out of the cluster")


def pids_by_address(state: State) -> dict[str, set[int]]:
    """By public address, the smbd processes that have a client there."""
    found: dict[str, set[int]] = {}
    for client in _smbds(state):
        for connection in client.connections:
            found.setdefault(connection.dst.host, set()).add(client.pid)
    return found


def connections_at(state: State, address: str) -> list[Connection]:
    """The connections of smbd processes at a public address."""
    return [each for client in _smbds(state) for each in client.connections if each.dst.host == address]


def peers_by_pid(state: State) -> dict[int, set[tuple[str, str]]]:
    """For each smbd: the server's and the client's address of all its connections."""
    return {
        client.pid: {(each.dst.host, each.src.host) for each in client.connections} | client.fixed_peers
        for client in state.clients.values()
        if _is_smbd(client) and (client.connections or client.fixed_peers)
    }


def _smbds(state: State) -> list[Client]:
    """The smbd processes that have had a client at a public address."""
    return [each for each in state.clients.values() if each.has_served and _is_smbd(each)]


def _is_smbd(client: Client) -> bool:
    return client.program.startswith("smbd") and bool(client.pid) and not client.is_killed


def _ask_to_exit(state: State, client: Client) -> None:
    records = state.records
    if records.has_srvid(client.client_id, client.pid):
        # smbd may have registered once for each of its connections.
        while records.deregister_srvid(client.client_id, SRVID_RELEASE_IP):
            pass
        state.send_message(state.pnn, client.pid, message_header(state.pnn, client.pid, MSG_SHUTDOWN))


def _kill(state: State, reason: str) -> None:
    if smbds := _smbds(state):
        state.log(
            LogLevel.NOTICE, f"killed {len(smbds)} smbd processes that have lost their clients: {reason}"
        )
    for client in smbds:
        client.is_killed = True
        state.emit(KillProcess(client.pid))

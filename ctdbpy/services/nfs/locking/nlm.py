# SPDX-License-Identifier: GPL-3.0-or-later
"""61.nlm-forward: one lock manager for all nodes.

The lock managers of two nodes see each other's NFSv3 locks only if the file system passes them on. Therefore
one node, the lock node, grants all locks, and the others forward lock traffic to it. When it fails, every
node runs these events:

    startipreallocate   one node begins a grace period, then claims to be the lock node
                        the others drop lock traffic until they see the claim, then forward to that node
                        the previous lock node, if it still runs, releases its locks
    ipreallocated       after all nodes have done that: clients are notified, from each public address
    (clients reclaim their locks at the new lock node, which grants no new ones meanwhile)

The file system may keep the previous lock node's locks for minutes. `grace.extension` then extends the grace
period, and notifies the clients afterwards.

A lock node keeps its role until it fails. A node that comes back is a forwarder.
"""

from __future__ import annotations

import json
import time
from dataclasses import asdict
from typing import Any, Final

from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService
from ctdbpy.services.nfs import grace_requests
from ctdbpy.services.nfs.locking import lock_clients, nlm_forwarding
from ctdbpy.services.nfs.locking.nlm_forwarding import LockRouting
from ctdbpy.services.nfs.servers.base import LOCALHOST, NfsServer
from ctdbpy.services.nfs.servers.selection import configured_server
from ctdbpy.services.nfs.shared_state import RECORD_EXPIRY_S, LockNode, NfsNode, SharedState
from ctdbpy.services.runtime import addresses, checks, state
from ctdbpy.services.runtime.event import ScriptEvent

_CLAIM_TIMEOUT_S: Final = 3.0
_POLL_INTERVAL_S: Final = 0.25
_PORT_TIMEOUT_S: Final = 2.0


def run(event: ScriptEvent) -> None:
    """Handle one event of 61.nlm-forward. Raises ServiceError and ClientError."""
    node = LocalNode(event)
    match event.name:
        case "shutdown":
            node.shut_down()
        case "init":
            node.clear_role()
            node.block_traffic()
        case "startup" | "startipreallocate" | "ipreallocated":
            try:
                node.reconcile()
                if event.name == "ipreallocated":
                    node.notify_clients()
            except CtdbpyError as error:
                # Only warn, so that addresses move without waiting for locks. The next event retries, and
                # `monitor` fails.
                event.warnings.append(f"{error}: clients have to wait for locks")
                node.block_traffic()
        case "monitor":
            node.check_ports()
            node.reconcile(timeout_s=0.0)
            node.notify_clients()
            node.update_client_records()
            grace_requests.monitor(event)
        case _:
            pass  # other events are ignored


class LocalNode:
    """This node's role in lock forwarding, with the state that earlier events have saved."""

    def __init__(self, event: ScriptEvent) -> None:
        self._event = event
        self._server: NfsServer = configured_server(event)
        self._state = event.state_dir("61.nlm-forward")
        self._ports = (self._server.lock_port, self._server.status_port)

    # -- events ------------------------------------------------------------------------------

    def clear_role(self) -> None:
        """Forget that this node was the lock node."""
        (self._state / "serving").unlink(missing_ok=True)
        grace_requests.set_wanted_roles(self._event, {})

    def resign(self) -> None:
        """Drop all lock traffic, and release the locks of monitored clients. Needs no database."""
        with checks.locked(self._state / "role.lock"):
            self.block_traffic()
            self._resign(list(self._server.monitored_clients()))

    def end_epoch(self) -> None:
        """If this is the lock node, have its next event begin an epoch: its server has dropped locks."""
        if serving := self._read("serving"):
            self._write("serving", serving | {"life": None})

    def block_traffic(self) -> None:
        """Drop all lock traffic, because the lock node is unknown."""
        (self._state / "part").unlink(missing_ok=True)
        nlm_forwarding.apply(LockRouting(0, {}, None, self._public(), self._ports))

    def shut_down(self) -> None:
        """Give up the role, and remove the rules once the server has stopped."""
        self.clear_role()
        (self._state / "part").unlink(missing_ok=True)
        nlm_forwarding.shut_down(self._ports)

    def check_ports(self) -> None:
        """Raise ServiceError if the lock manager or the status monitor uses a port that is not forwarded."""
        for service, port, option in (
            (RpcService("the lock manager", oncrpc.LOCK_MANAGER, 4), self._ports[0], "CTDB_NFS_LOCK_PORT"),
            (RpcService("the status monitor", oncrpc.STATUS, 1), self._ports[1], "CTDB_NFS_STATUS_PORT"),
        ):
            # If the lock manager does not listen on UDP, that port is status_relay's, for this host only.
            is_tcp_alone = service.program == oncrpc.LOCK_MANAGER and not self._server.serves_udp
            for transport in ("tcp",) if is_tcp_alone else ("tcp", "udp"):
                try:
                    found = oncrpc.port_of(LOCALHOST, service, transport, timeout_s=_PORT_TIMEOUT_S)
                except ServiceError:
                    return  # 60.nfs reports that the port mapper does not answer, and counts the failures.
                if found not in (0, port):
                    raise ServiceError(
                        f"cannot forward lock traffic: {service.name} listens at {transport} port {found}, "
                        f"and not at {option}={port}: two clients could get the same lock"
                    )

    def reconcile(self, *, timeout_s: float = _CLAIM_TIMEOUT_S) -> None:
        """Agree with the other nodes on a lock node, and serve or forward lock traffic accordingly.

        timeout_s: how long to wait for another node to claim the role.
        """
        with SharedState(self._event) as shared, checks.locked(self._state / "role.lock"):
            lock_node = self._elect(shared, timeout_s)
            was_serving = self._read("serving")
            members = {member.pnn: member.address for member in shared.members()}
            number = None if lock_node is None else lock_node.pnn
            forwarding = LockRouting(shared.pnn, members, number, self._public(), self._ports)
            self._apply(forwarding, lock_node)
            if lock_node is not None and number == shared.pnn:
                grace_requests.set_wanted_roles(self._event, {grace_requests.LOCK_NODE: lock_node.epoch})
            elif was_serving:
                self._resign(lock_clients.known_clients(self._event, shared))
        if self._event.name == "monitor":
            self._event.conditions.extend(nlm_forwarding.check_path(forwarding))

    def notify_clients(self) -> None:
        """Notify the previous lock node's clients to reclaim their locks, once from each hosted address.

        Deferred while the file system has the old locks, because a client reclaims each lock only once.
        """
        due = grace_requests.path(self._event, "due")
        with SharedState(self._event) as shared, checks.locked(self._state / "told.lock"):
            epoch = shared.epoch()
            if self._read("part").get("epoch") == epoch:
                if shared.is_waiting(epoch):
                    due.touch()
                    return
                self._notify(shared, epoch, was_deferred=due.exists())
            due.unlink(missing_ok=True)

    def update_client_records(self) -> None:
        """Record clients that only this node knows.

        The lock node also deletes clients that have not come back.
        """
        with SharedState(self._event) as shared:
            lock_clients.record_pending(self._event, self._server, shared)
            lock_node = shared.lock_node()
            if lock_node is None or lock_node.pnn != shared.pnn:
                return
            if time.time() - lock_node.epoch > RECORD_EXPIRY_S:
                expired = [holder for holder in shared.holders() if holder.epoch < lock_node.epoch]
                if expired:
                    shared.delete_holders(expired)
                    self._log(
                        f"deleted the records of clients that did not reclaim their locks: {len(expired)}"
                    )

    # -- election ----------------------------------------------------------------------------

    def _elect(self, shared: SharedState, timeout_s: float) -> LockNode | None:
        """Return the lock node: the current one while it is eligible, or else the first that takes over.

        Returns None if no node has claimed the role in time. Locks then wait, but addresses move.
        """
        shared.listen()
        deadline_s = time.monotonic() + timeout_s
        declined: set[int] = set()
        while True:
            lock_node = shared.lock_node()
            candidates = [pnn for pnn in eligible_nodes(shared.members()) if pnn not in declined]
            if lock_node is not None and lock_node.pnn in candidates:
                if lock_node.pnn != shared.pnn or self._has_served_since(lock_node):
                    return lock_node
                candidates = [shared.pnn]  # This node's server has restarted without its locks: new epoch.
            if not candidates:
                self._log("no node can be the lock node: clients have to wait for locks")
                return None
            if candidates[0] == shared.pnn:
                claimed = self._claim(shared, lock_node)
                if claimed is not None:
                    return claimed
                shared.decline()
                declined.add(shared.pnn)
                continue
            # Drop lock traffic here until there is a lock node.
            self._drop_traffic(shared)
            remaining_s = deadline_s - time.monotonic()
            if remaining_s <= 0:
                self._log(
                    f"node {candidates[0]} has not yet become the lock node: clients have to wait for locks"
                )
                return None
            decliner = shared.wait(min(remaining_s, _POLL_INTERVAL_S))
            if decliner is not None:
                declined.add(decliner)

    def _claim(self, shared: SharedState, before: LockNode | None) -> LockNode | None:
        """Begin a grace period, then claim to be the lock node: other nodes forward here after the claim.

        Returns the lock node, or None if this node cannot be it.
        """
        if not self._server.incarnation():
            self._log("this node cannot be the lock node: the NFS server does not run")
            return None
        own = next(member.address for member in shared.members() if member.pnn == shared.pnn)
        try:
            self._server.begin_grace(own)
        except ServiceError as error:
            self._log(f"this node cannot be the lock node: {error}")
            return None
        self._log("a grace period has begun")
        lock_node = shared.claim(before)
        if lock_node.pnn == shared.pnn:
            self._write("serving", {"epoch": lock_node.epoch, "life": self._server.incarnation()})
            self._log(f"this node is the lock node, epoch {lock_node.epoch}")
            if shared.holders():
                # Outside a takeover run, other nodes notify clients only at their next `monitor` event.
                grace_requests.hold(
                    self._event, grace_requests.TAKEOVER, grace_requests.HOLD_TIMEOUT_S - self._server.grace_s
                )
        return lock_node

    def _has_served_since(self, lock_node: LockNode) -> bool:
        """Whether the NFS server has run without a restart since this epoch began."""
        serving = self._read("serving")
        return serving.get("epoch") == lock_node.epoch and serving.get("life") == self._server.incarnation()

    # -- actions ----------------------------------------------------------------------------

    def _notify(self, shared: SharedState, epoch: int, *, was_deferred: bool) -> None:
        notified = self._read("told")
        done: list[str] = notified["sources"] if notified.get("epoch") == epoch else []
        sources = [address for address in addresses.hosted(self._event) if address not in done]
        if not sources:
            return
        if time.time() - epoch < RECORD_EXPIRY_S:
            # A client that has asked for a new lock during the wait may be recorded in this epoch already.
            clients = [holder.client for holder in shared.holders() if was_deferred or holder.epoch < epoch]
            lock_clients.notify(self._event, clients, sources, epoch)
        self._write("told", {"epoch": epoch, "sources": [*done, *sources]})

    def _resign(self, clients: list[str]) -> None:
        self._server.drop_locks(clients)
        self.clear_role()
        self._log("this node is no longer the lock node, and has released all locks")

    def _drop_traffic(self, shared: SharedState) -> None:
        members = {member.pnn: member.address for member in shared.members()}
        self._apply(LockRouting(shared.pnn, members, None, self._public(), self._ports), None)

    def _apply(self, forwarding: LockRouting, lock_node: LockNode | None) -> None:
        """Load the rules unless they are loaded. Then save the epoch, which allows clients to be notified."""
        desired = json.loads(json.dumps(asdict(forwarding)))
        applied = self._read("part")
        if applied.get("forwarding") != desired or not nlm_forwarding.is_applied():
            nlm_forwarding.apply(forwarding)
            self._log(str(forwarding))
        elif nlm_forwarding.ensure_routes(forwarding):
            self._log(
                "another program has removed routing rules or routes of lock traffic; they are restored"
            )
        self._write("part", {"forwarding": desired, "epoch": None if lock_node is None else lock_node.epoch})

    def _public(self) -> tuple[str, ...]:
        return tuple(addresses.public_of_cluster(self._event))

    def _log(self, message: str) -> None:
        self._event.warnings.append(message)

    def _read(self, name: str) -> dict[str, Any]:
        return state.read_dict(self._state / name)

    def _write(self, name: str, value: dict[str, Any]) -> None:
        temporary = self._state / f"{name}.new"
        temporary.write_text(json.dumps(value), encoding="utf-8")
        temporary.rename(self._state / name)


def eligible_nodes(members: list[NfsNode]) -> list[int]:
    """The nodes that may be the lock node, in order: healthy ones, or all active ones if none is healthy."""
    healthy = [member.pnn for member in members if member.is_healthy]
    return healthy or [member.pnn for member in members if member.is_active]

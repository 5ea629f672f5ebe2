# SPDX-License-Identifier: GPL-3.0-or-later
"""The guard process of a simulated node, and the daemon's side of it, as in `daemon.guard`.

The heartbeat code is the real one, on virtual time. The process pauses with its machine, but continues while
the daemon stalls. It can die, and is started again. The daemon reads the end of its lease at once, as from
shared memory. The guard's notices take a moment and arrive in order.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from ctdbpy.core import effects, inputs
from ctdbpy.core.membership.lease_watch import LeaseWatch
from ctdbpy.core.state import NOBODY
from ctdbpy.net.heartbeats.notices import Event
from ctdbpy.net.heartbeats.protocol import Heartbeats
from ctdbpy.sim.machine.addresses import SimAddresses
from ctdbpy.sim.machine.base import Machine
from ctdbpy.sim.machine.network import Network
from ctdbpy.sim.machine.watchdogs import SimWatchdog
from ctdbpy.wire.srvids import SRVID_HEARTBEAT

EVENT_DELAY_S: Final = (0.00002, 0.0003)
#: How long a new guard process takes to start.
START_S: Final = (0.03, 0.3)
#: After the daemon has exited, the guard repeats its exit report after this time.
EXIT_REPEAT_S: Final = 0.02
PORT: Final = 4379
#: The cluster key of all simulated nodes, as `Heartbeats.set_keys` takes it.
KEY: Final = (1, bytes(range(32)))


class SimGuard:
    """The guard process of one daemon. If it dies, this object continues as the next one."""

    def __init__(
        self, node: Machine, network: Network, addresses: SimAddresses, watchdog: SimWatchdog | None
    ) -> None:
        self._world = node.world
        self._network = network
        self._addresses = addresses
        self._watchdog = watchdog
        self._node = node
        self._turns = 0
        self._tick_s = 0.0
        self._event_s = 0.0
        self._last_update: effects.UpdateGuard | None = None
        #: Nodes whose guard has sent heartbeats.
        self._guarded_peers: set[int] = set()
        #: By pnn: when this guard last received a heartbeat from that node.
        self.last_received_s: dict[int, float] = {}
        self._lease = LeaseWatch(lambda: not self.lease_expired(), node.later, node.step)
        self._is_dead = False
        self._protocol = self._new_protocol()
        self._arm()

    @property
    def _now_us(self) -> int:
        return round(self._world.now_s * 1_000_000)

    def _new_protocol(self) -> Heartbeats:
        protocol = Heartbeats(self._node.pnn, self._world.random.randrange(1, 1 << 64))
        protocol.set_peers(self._node.peers)
        protocol.set_limits(*self._node.heartbeat_limits)
        self._sign(protocol)
        return protocol

    def _sign(self, protocol: Heartbeats) -> None:
        """Sign heartbeats, and accept only signed ones."""
        protocol.set_keys((KEY,), only_signed=True)

    # -- the daemon's side ----------------------------------------------------------------------

    def lease_expired(self) -> bool:
        """True if the lease has expired. The daemon's poller checks this in each turn."""
        until_us = self._protocol.serve_until_us
        return until_us != 0 and self._now_us >= until_us

    @property
    def hold_until_s(self) -> float | None:
        """Until when this machine may hold public addresses; None if the guard has not written it yet."""
        until_us = self._protocol.hold_until_us
        return until_us / 1_000_000 if until_us else None

    @property
    def vote_until_s(self) -> float:
        """Until when the daemon has told the guard to count on the arbiter's vote."""
        return self._last_update.vote_until_s if self._last_update else 0.0

    def update(self, update: effects.UpdateGuard) -> None:
        """The daemon tells the guard what has changed."""
        self._last_update = update
        needs_lease = update.needed or update.leader != NOBODY
        interval_us, limit, _, _ = self._node.heartbeat_limits
        self._addresses.require_lease(interval_us * limit / 1_000_000 if needs_lease else None)
        if not needs_lease:
            self._lease.not_needed()
        if not self._is_dead:
            self._apply_update(update)
            self._tick()

    def set_peers(self, pnns: tuple[int, ...]) -> None:
        if not self._is_dead:
            self._protocol.set_peers(pnns)
            self._arm()

    def set_limits(self) -> None:
        """Tunables have changed."""
        if not self._is_dead:
            self._protocol.set_limits(*self._node.heartbeat_limits)
            self._arm()

    def expired(self) -> None:
        """The engine has noticed that the lease has expired."""
        self._lease.expired()

    def _handle_event(self, event: Event) -> None:
        """A notice from the guard has arrived at the daemon."""
        match event:
            case ("seen", pnn, state_name, text):
                state = inputs.PeerState(state_name)
                if state is inputs.PeerState.GONE:
                    self._guarded_peers.discard(pnn)
                    self._node.on_exit_report(pnn)
                elif state is not inputs.PeerState.UNKNOWN:
                    self._guarded_peers.add(pnn)
                self._node.step(inputs.PeerStateChanged(pnn, state, text))
            case ("late", pnn, boot_id, seconds):
                self._node.step(inputs.HeartbeatsLate(pnn, boot_id, seconds))
            case ("blocked", pnn, is_blocked):
                self._node.step(inputs.HeartbeatsBlocked(pnn, PORT, is_blocked))
            case ("lease_lost", text, cause):
                self._lease.guard_lost(text, cause)
            case ("lease_held",):
                self._lease.guard_held()
            case ("paused", seconds):
                self._node.step(inputs.Paused(seconds))
            case ("signatures", *_) | ("refused", *_):
                pass

    # -- the process ------------------------------------------------------------------------------

    def kill(self) -> None:
        """Kill the guard process.

        Until the next one runs, no heartbeats are sent and the lease is not extended.
        """
        if self._is_dead:
            return
        self._world.log(f"n{self._node.pnn} has no guard")
        self._is_dead = True
        # The real daemon's loop never waits longer than its lease lasts.
        until_us = self._protocol.serve_until_us
        if until_us:
            self._node.later(max(0.0, until_us / 1_000_000 - self._world.now_s), self._node.pump)
        self._node.later(self._world.random.uniform(*START_S), self._restart)

    def _restart(self) -> None:
        self._is_dead = False
        self._lease.guard_started()
        self._protocol = self._new_protocol()
        self._protocol.set_guarded(tuple(sorted(self._guarded_peers)))
        if self._last_update is not None:
            self._apply_update(self._last_update)
        self._tick()

    def _apply_update(self, update: effects.UpdateGuard) -> None:
        self._protocol.set_remote_peers(update.remote_peers)
        self._protocol.set_vote(int(update.vote_until_s * 1_000_000))
        self._protocol.update(
            update.needed,
            update.leader,
            update.linked,
            update.quiesced,
            update.generation,
            update.keeps_addresses,
        )

    def receive(self, pnn: int, data: bytes, *, by_link: bool = False) -> None:
        """A heartbeat has arrived, as a datagram or `by_link` through the daemon."""
        if not self._is_dead:
            self.last_received_s[pnn] = self._world.now_s
            self._protocol.receive(self._now_us, pnn, data, by_link)
            self._addresses.check_lease()
            self._forward_events()
            self._arm()

    def resume(self) -> None:
        """The machine continues after a pause, so the guard sees a jump of its clock."""
        if not self._is_dead:
            self._tick()

    def daemon_gone(self) -> None:
        """The daemon has closed its end of the socket: tell the other nodes, and end."""
        if self._is_dead:
            return
        protocol, node = self._protocol, self._node
        if self._watchdog is not None:
            self._watchdog.disarm()
        protocol.daemon_gone()
        protocol.tick(self._now_us)
        self._send()

        def repeat() -> None:
            protocol.tick(self._now_us)
            self._network.send_datagrams(node.pnn, protocol.pop_datagrams())

        self._world.later(EXIT_REPEAT_S, repeat)

    def _tick(self) -> None:
        if not self._node.is_stalled:
            self._turns += 1
            self._protocol.progress(self._now_us, self._turns)
        self._protocol.tick(self._now_us)
        self._addresses.check_lease()
        if self._watchdog is not None and self.may_feed():
            self._watchdog.feed()
        self._send()
        self._forward_events()
        self._arm()

    def may_feed(self) -> bool:
        return self._protocol.may_feed(self._now_us)

    def _arm(self) -> None:
        due_s = self._protocol.deadline_us / 1_000_000
        if self._world.now_s < self._tick_s <= due_s:
            return
        self._tick_s = due_s
        self._node.host_later(due_s - self._world.now_s, lambda: self._wake(due_s))

    def _wake(self, due_s: float) -> None:
        if not self._is_dead and self._tick_s == due_s:
            self._tick()

    def _send(self) -> None:
        datagrams = self._protocol.pop_datagrams()
        if datagrams:
            self._network.send_datagrams(self._node.pnn, datagrams)
        for pnn, data in self._protocol.pop_tunneled():
            self._node.later(
                self._world.random.uniform(*EVENT_DELAY_S), partial(self._send_over_link, pnn, data)
            )

    def _send_over_link(self, pnn: int, data: bytes) -> None:
        """The daemon sends a heartbeat for the guard, by its link to the other node."""
        self._node.records.send_message(pnn, SRVID_HEARTBEAT, data)
        self._node.pump()

    def _forward_events(self) -> None:
        now_s = self._world.now_s
        for event in self._protocol.pop_events():
            if event[0] in ("signatures", "refused"):
                # Administrators read these; the core decides nothing by them.
                continue
            # Notices arrive in order, as from a socket.
            self._event_s = max(self._event_s, now_s + self._world.random.uniform(*EVENT_DELAY_S))
            self._node.later(self._event_s - now_s, partial(self._handle_event, event))

# SPDX-License-Identifier: GPL-3.0-or-later
"""The guard process of a simulated node, and the daemon's side of it, as in `daemon.guard`.

The heartbeat code is the real one, on virtual time. The process pauses with its machine, but continues while
the daemon stalls. It can die, and is started again. The daemon reads the end of its lease at once, as from
shared memory. The guard's notices take a moment and arrive in order.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from ctdbpy.core import effects, inputs
from ctdbpy.core.membership.lease_watch import LeaseWatch
from ctdbpy.core.state import NOBODY
from ctdbpy.net.heartbeats.notices import Event
from ctdbpy.net.heartbeats.protocol import Heartbeats
from ctdbpy.sim.world import World
from ctdbpy.wire.srvids import SRVID_HEARTBEAT

if TYPE_CHECKING:
    from ctdbpy.sim.machine.node import SimNode

EVENT_DELAY_S: Final = (0.00002, 0.0003)
#: How long a new guard process takes to start.
START_S: Final = (0.03, 0.3)
#: After the daemon has exited, the guard repeats its exit report after this time.
GONE_AGAIN_S: Final = 0.02
PORT: Final = 4379
#: The cluster key of all simulated nodes, as `Heartbeats.set_keys` takes it.
KEY: Final = (1, bytes(range(32)))


class SimGuard:
    """The guard process of one daemon. If it dies, this object continues as the next one."""

    def __init__(self, world: World, node: SimNode) -> None:
        self._world = world
        self._node = node
        self._turns = 0
        self._tick_s = 0.0
        self._event_s = 0.0
        self._told: effects.UpdateGuard | None = None
        #: Nodes whose guard has sent heartbeats.
        self._heard: set[int] = set()
        #: By pnn: when this guard last received a heartbeat from that node.
        self.heard_s: dict[int, float] = {}
        self._lease = LeaseWatch(lambda: not self.lease_is_over(), node.later, node.step)
        self._is_dead = False
        self._beats = self._born()
        self._arm()

    @property
    def _now_us(self) -> int:
        return round(self._world.now_s * 1_000_000)

    def _born(self) -> Heartbeats:
        beats = Heartbeats(self._node.pnn, self._world.random.randrange(1, 1 << 64))
        beats.set_peers(self._node.peers)
        beats.set_limits(*self._node.heartbeat_limits)
        self._sign(beats)
        return beats

    def _sign(self, beats: Heartbeats) -> None:
        """Sign heartbeats, and accept only signed ones."""
        beats.set_keys((KEY,), only_signed=True)

    # -- the daemon's side ----------------------------------------------------------------------

    def lease_is_over(self) -> bool:
        """True if the lease has expired. The daemon's poller checks this in each turn."""
        until_us = self._beats.serve_until_us
        return until_us != 0 and self._now_us >= until_us

    @property
    def hold_until_s(self) -> float | None:
        """Until when this machine may hold public addresses; None if the guard has not written it yet."""
        until_us = self._beats.hold_until_us
        return until_us / 1_000_000 if until_us else None

    def tell(self, facts: effects.UpdateGuard) -> None:
        """The daemon tells the guard what has changed."""
        self._told = facts
        is_wanted = facts.needed or facts.leader != NOBODY
        interval_us, limit, _, _ = self._node.heartbeat_limits
        self._node.host.want_lease(interval_us * limit / 1_000_000 if is_wanted else None)
        if not is_wanted:
            self._lease.not_needed()
        if not self._is_dead:
            self._say(facts)
            self._tick()

    def watch(self, pnns: tuple[int, ...]) -> None:
        """Set the numbers of the other nodes."""
        if not self._is_dead:
            self._beats.set_peers(pnns)
            self._arm()

    def set_limits(self) -> None:
        """Tunables have changed."""
        if not self._is_dead:
            self._beats.set_limits(*self._node.heartbeat_limits)
            self._arm()

    def expired(self) -> None:
        """The engine has noticed that the lease has expired."""
        self._lease.expired()

    def _take(self, event: Event) -> None:
        """A notice from the guard has arrived at the daemon."""
        match event:
            case ("seen", pnn, sight, text):
                seen = inputs.PeerState(sight)
                if seen is inputs.PeerState.GONE:
                    self._heard.discard(pnn)
                    self._node.on_goodbye(self._node, pnn)
                elif seen is not inputs.PeerState.UNKNOWN:
                    self._heard.add(pnn)
                self._node.step(inputs.PeerStateChanged(pnn, seen, text))
            case ("blocked", pnn, is_blocked):
                self._node.step(inputs.HeartbeatsBlocked(pnn, PORT, is_blocked))
            case ("lease_lost", text):
                self._lease.guard_lost(text)
            case ("lease_held",):
                self._lease.guard_held()
            case ("paused", seconds):
                self._node.step(inputs.Paused(seconds))
            case ("signatures", *_) | ("refused", *_):
                pass

    # -- the process ------------------------------------------------------------------------------

    def die(self) -> None:
        """Kill the guard process.

        Until the next one runs, no heartbeats are sent and the lease is not extended.
        """
        if self._is_dead:
            return
        self._world.say(f"n{self._node.pnn} has no guard")
        self._is_dead = True
        # The real daemon's loop never waits longer than its lease lasts.
        until_us = self._beats.serve_until_us
        if until_us:
            self._node.later(max(0.0, until_us / 1_000_000 - self._world.now_s), self._node.work)
        self._node.later(self._world.random.uniform(*START_S), self._start_again)

    def _start_again(self) -> None:
        self._is_dead = False
        self._lease.guard_started()
        self._beats = self._born()
        self._beats.set_guarded(tuple(sorted(self._heard)))
        if self._told is not None:
            self._say(self._told)
        self._tick()

    def _say(self, facts: effects.UpdateGuard) -> None:
        self._beats.set_far(facts.far)
        self._beats.tell(facts.needed, facts.leader, facts.linked, facts.still, facts.generation, facts.keeps)

    def hear(self, pnn: int, data: bytes, *, by_link: bool = False) -> None:
        """A heartbeat has arrived, as a datagram or `by_link` through the daemon."""
        if not self._is_dead:
            self.heard_s[pnn] = self._world.now_s
            self._beats.receive(self._now_us, pnn, data, by_link)
            self._node.host.look()
            self._pass_on()
            self._arm()

    def resume(self) -> None:
        """The machine continues after a pause, so the guard sees a jump of its clock."""
        if not self._is_dead:
            self._tick()

    def daemon_gone(self) -> None:
        """The daemon has closed its end of the socket: tell the other nodes, and end."""
        if self._is_dead:
            return
        beats, node = self._beats, self._node
        if node.watchdog is not None:
            node.watchdog.disarm()
        beats.daemon_gone()
        beats.tick(self._now_us)
        self._send()

        def repeat() -> None:
            beats.tick(self._now_us)
            node.network.send_datagrams(node.pnn, beats.take_datagrams())

        self._world.later(GONE_AGAIN_S, repeat)

    def _tick(self) -> None:
        if not self._node.is_stalled:
            self._turns += 1
            self._beats.progress(self._now_us, self._turns)
        self._beats.tick(self._now_us)
        self._node.host.look()
        if self._node.watchdog is not None and self.may_feed():
            self._node.watchdog.feed()
        self._send()
        self._pass_on()
        self._arm()

    def may_feed(self) -> bool:
        """True if this guard feeds the watchdog."""
        return self._beats.may_feed(self._now_us)

    def _arm(self) -> None:
        due_s = self._beats.deadline_us / 1_000_000
        if self._world.now_s < self._tick_s <= due_s:
            return
        self._tick_s = due_s
        self._node.host_later(due_s - self._world.now_s, lambda: self._wake(due_s))

    def _wake(self, due_s: float) -> None:
        if not self._is_dead and self._tick_s == due_s:
            self._tick()

    def _send(self) -> None:
        datagrams = self._beats.take_datagrams()
        if datagrams:
            self._node.network.send_datagrams(self._node.pnn, datagrams)
        for pnn, data in self._beats.take_carried():
            self._node.later(self._world.random.uniform(*EVENT_DELAY_S), partial(self._carry, pnn, data))

    def _carry(self, pnn: int, data: bytes) -> None:
        """The daemon sends a heartbeat for the guard, by its link to the other node."""
        self._node.records.send_message(pnn, SRVID_HEARTBEAT, data)
        self._node.work()

    def _pass_on(self) -> None:
        now_s = self._world.now_s
        for event in self._beats.take_events():
            if event[0] in ("signatures", "refused"):
                # Administrators read these; the core decides nothing by them.
                continue
            # Notices arrive in order, as from a socket.
            self._event_s = max(self._event_s, now_s + self._world.random.uniform(*EVENT_DELAY_S))
            self._node.later(self._event_s - now_s, partial(self._take, event))

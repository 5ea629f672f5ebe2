# SPDX-License-Identifier: GPL-3.0-or-later
"""The purpose of heartbeats: a node that is declared silent holds no lease."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.unit.net.heartbeats.heartbeat_net import MS, Net, S

# The other end of a broken link notices it after this time, by keepalives.
LINK_US = 2 * S
# More than twice as long as LINK_US, the longest pause and the longest delay together.
UNGUARDED_US = 12 * S
# The flag of a heartbeat that says goodbye.
GONE = 8


class Faulty(Net):
    """A network with all kinds of faults. The rule is checked at every report."""

    def __init__(self, count: int, seed: int) -> None:
        super().__init__(count, seed=seed)
        self.reports = 0
        self.healing: list[tuple[int, int, int]] = []
        #: (source, target): the target has been sent a forged goodbye of the source.
        self.goodbyes: set[tuple[int, int]] = set()
        for node in self.nodes:
            node.set_limits(100 * MS, 5, 2 * S, UNGUARDED_US)

    def _take(self, pnn: int) -> None:
        seen = len(self.events[pnn])
        super()._take(pnn)
        for event in self.events[pnn][seen:]:
            if len(event) == 4 and event[2] == "silent":
                other = event[1]
                assert isinstance(other, int)
                self.reports += 1
                self.check(pnn, other)
                self._unlink(pnn, other)

    def check(self, pnn: int, other: int) -> None:
        """Check that the node that is reported silent has no lease from the node that reports it."""
        node = self.nodes[other]
        if pnn not in self.linked[other]:
            return
        if (pnn, other) in self.goodbyes and self._is_unheard_since_goodbye(other, pnn):
            # It counts its new link alone as a lease. Only signatures prevent that: docs/decisions/005.
            return
        if self.awake_us[other] > self.now_us:
            # The node is paused. The lease that it calculated last counts, and it will compare that with its
            # clock.
            assert node.lease_until_us(pnn) <= self.clock(other)
            return
        assert node.lease_until_us(pnn) <= self.clock(other), f"{pnn} reports {other} silent"

    def _is_unheard_since_goodbye(self, pnn: int, other: int) -> bool:
        return [sight for sight in self.sights(pnn, other) if sight != "unknown"][-1:] == ["gone"]

    def _unlink(self, pnn: int, other: int) -> None:
        """The daemon that learns of the silence drops the link. Its other end notices in time."""
        self.linked[pnn].discard(other)
        self.tell(pnn)
        self.healing.append((self.now_us + self.random.randint(0, LINK_US), pnn, other))

    def mend(self) -> None:
        for at_us, pnn, other in list(self.healing):
            if at_us <= self.now_us:
                self.healing.remove((at_us, pnn, other))
                self.linked[other].discard(pnn)
                self.tell(other)
                if (pnn, other) not in self.cut and (other, pnn) not in self.cut:
                    self.link(pnn, other, True)

    def forge(self, source: int, target: int, much: int) -> None:
        """Send a forged datagram, as from a stranger that has read all others."""
        read = [data for *way, data in self.wire if way == [source, target]]
        if read:
            data = bytearray(read[-(much % len(read)) - 1])
            data[5] = (0, 1, 4, 8, 9)[much % 5]
            if data[5] & GONE:
                self.goodbyes.add((source, target))
            sequence = int.from_bytes(data[24:28], "little") + (0, 1, 60, 1 << 20)[much % 4]
            data[24:28] = (sequence & 0xFFFFFFFF).to_bytes(4, "little")
            self.nodes[target].receive(self.clock(target), source, bytes(data))
            self._take(target)

    def renew_guard(self, pnn: int) -> None:
        """Only the guard dies, and its daemon starts a new one."""
        heard = tuple(other for other in range(len(self.nodes)) if self.sights(pnn, other))
        self.nodes[pnn] = self.born(pnn, len(self.nodes))
        self.nodes[pnn].set_limits(100 * MS, 5, 2 * S, UNGUARDED_US)
        self.nodes[pnn].set_guarded(heard)
        self.tell(pnn)


_step = st.tuples(
    st.sampled_from(
        ("run", "cut", "block", "heal", "loss", "delay", "pause", "guard", "relink", "stall", "forge")
    ),
    st.integers(0, 5),
    st.integers(1, 1500),
)


@pytest.mark.release
@settings(max_examples=300, deadline=None)
@given(st.integers(2, 3), st.integers(0, 1 << 32), st.lists(_step, max_size=40))
def test_a_node_declared_silent_holds_no_lease_from_the_one_that_declares_it(
    count: int, seed: int, steps: list[tuple[str, int, int]]
) -> None:
    net = Faulty(count, seed)
    net.tell_all()
    net.run(300 * MS)
    pairs = [(one, other) for one in range(count) for other in range(count) if one != other]
    for what, which, much in steps:
        pnn = which % count
        one, other = pairs[which % len(pairs)]
        match what:
            case "cut":
                net.cut.add((one, other))
            case "block":
                net.blocked |= {(one, other)} if much % 2 else {(one, other), (other, one)}
            case "heal":
                net.cut.clear()
                net.blocked.clear()
            case "forge":
                net.forge(one, other, much)
            case "loss":
                net.loss = min(much / 1500, 0.9)
            case "delay":
                net.delay_us = much * MS
            case "pause":
                net.awake_us[pnn] = net.now_us + much * MS
            case "guard":
                net.renew_guard(pnn)
            case "relink":
                net.link(one, other, False)
                net.link(one, other, True)
            case "stall":
                net.progressing[pnn] = not net.progressing[pnn]
            case _:
                pass
        for _ in range(4):
            net.run(much * MS // 4)
            net.mend()
    net.cut = {*pairs}
    net.run(3 * S)


def test_silence_is_declared_often_enough_to_test_the_rule() -> None:
    """The property above proves something only if nodes are declared silent in it again and again."""
    net = Faulty(3, 1)
    net.carries = False
    net.tell_all()
    for number in range(50):
        net.loss = 0.8 if number % 2 else 0.0
        net.run(S)
        net.mend()
    assert net.reports > 10

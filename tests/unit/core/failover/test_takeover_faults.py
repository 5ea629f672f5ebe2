# SPDX-License-Identifier: GPL-3.0-or-later
"""During random failures no address is on two nodes, and after their repair every address is on one."""

from __future__ import annotations

import errno
import random
from collections.abc import Callable

import pytest

from ctdbpy.core.effects import RemoveAddress
from ctdbpy.core.failover import relapses, slices, takeover_run
from ctdbpy.core.failover.slices import SLICE_BUDGET
from ctdbpy.wire.controls import Control
from tests.unit.core.addressed import ADDRESSES, Addressed
from tests.unit.core.fakes import of_kind


class Troubles:
    """Random failures, each with its repair."""

    def __init__(self, cluster: Addressed, chance: random.Random) -> None:
        self.cluster = cluster
        self.chance = chance
        self.count = len(cluster.nodes)

    def next(self) -> tuple[str, Callable[[], None]]:
        """Cause one failure. Returns its name and its repair."""
        pnn = self.chance.randrange(self.count)
        kinds = [self.die, self.cut_off, self.part, self.disable, self.stop]
        kinds += [self.sicken, self.unplug, self.meddle]
        kind = self.chance.choice(kinds)
        return f"{kind.__name__} {pnn}", kind(pnn)

    def die(self, pnn: int) -> Callable[[], None]:
        self.cluster.kill(pnn)

        def repair() -> None:
            self.cluster.restart(pnn)
            self.cluster.give(pnn, self.cluster.nodes[pnn].host.seen())

        return repair

    def cut_off(self, pnn: int) -> Callable[[], None]:
        others = [each for each in range(self.count) if each != pnn]
        for other in others:
            self.cluster.cut(pnn, other)

        def repair() -> None:
            for other in others:
                self.cluster.link(pnn, other)

        return repair

    def part(self, pnn: int) -> Callable[[], None]:
        """Cut the link between two nodes, but no other link."""
        other = (pnn + 1 + self.chance.randrange(self.count - 1)) % self.count
        self.cluster.cut(pnn, other)
        return lambda: self.cluster.link(pnn, other)

    def disable(self, pnn: int) -> Callable[[], None]:
        self.cluster.ask(pnn, Control.DISABLE_NODE)
        return lambda: self._ask(pnn, Control.ENABLE_NODE)

    def stop(self, pnn: int) -> Callable[[], None]:
        self.cluster.ask(pnn, Control.STOP_NODE)
        return lambda: self._ask(pnn, Control.CONTINUE_NODE)

    def _ask(self, pnn: int, opcode: Control) -> None:
        self.cluster.ask(pnn, opcode)

    def sicken(self, pnn: int) -> Callable[[], None]:
        self.cluster.nodes[pnn].verdicts["monitor"] = (errno.ENOEXEC, "50.samba failed")
        return self.cluster.nodes[pnn].verdicts.clear

    def unplug(self, pnn: int) -> Callable[[], None]:
        harness = self.cluster.nodes[pnn]
        names = self.chance.choice([["eth0"], ["eth1"], ["eth0", "eth1"]])
        harness.host.links.update(dict.fromkeys(names, False))
        self.cluster.give(pnn, harness.host.seen())

        def repair() -> None:
            harness.host.links.update(dict.fromkeys(names, True))
            self.cluster.give(pnn, harness.host.seen())

        return repair

    def meddle(self, pnn: int) -> Callable[[], None]:
        """Remove addresses by hand."""
        harness = self.cluster.nodes[pnn]
        for address in list(harness.host.carried):
            if self.chance.random() < 0.5:
                del harness.host.carried[address]
        self.cluster.give(pnn, harness.host.seen())
        return lambda: None


@pytest.mark.release
@pytest.mark.parametrize(
    ("seed", "slice_"),
    [
        (2, 1),
        *(
            pytest.param(*each, marks=pytest.mark.long)
            for each in ((0, SLICE_BUDGET), (1, SLICE_BUDGET), (3, 500))
        ),
    ],
)
def test_during_any_failure_no_address_is_on_two_nodes(
    seed: int, slice_: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (takeover_run, slices):
        monkeypatch.setattr(module, "SLICE_BUDGET", slice_)
    chance = random.Random(seed)
    cluster = Addressed(4)
    troubles = Troubles(cluster, chance)
    for number in range(50):
        name, repair = troubles.next()
        cluster.advance(chance.choice([0.0, 0.3, 20.0]))
        if number % 2:
            cluster.advance(20)
            try:
                cluster.check_hosted()
            except AssertionError as error:
                raise AssertionError(f"seed {seed}, {number}: after {name}") from error
        repair()
        cluster.advance(20)
        try:
            cluster.check_hosted()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}, {number}: after {name} was repaired") from error
        assert max(cluster.counts()) - min(cluster.counts()) <= 1
        for harness in cluster.nodes:
            harness.effects.clear()
            harness.events.clear()


def warnings_of(cluster, pnn):
    return [each.text for each in cluster.nodes[pnn].node.state.history.warnings]


def removals(cluster):
    """The addresses that have left a node since the last call."""
    found = [each.address for node in cluster.nodes for each in of_kind(node.effects, RemoveAddress)]
    for node in cluster.nodes:
        node.effects.clear()
    return found


@pytest.mark.release
def test_an_address_that_cannot_be_put_back_moves_and_returns_when_the_host_accepts_it():
    cluster, pnn = Addressed(), 1
    host = cluster.nodes[pnn].host
    address = min(host.carried)
    host.refusing.update(ADDRESSES)
    del host.carried[address]
    cluster.give(pnn, host.seen())
    cluster.advance(10)
    cluster.check_hosted()
    (warning,) = warnings_of(cluster, pnn)
    assert warning.startswith("this node cannot serve ") and warning.endswith("the kernel refuses")
    removals(cluster)
    cluster.advance(320)
    assert not removals(cluster), "no client is cut off for another try"
    host.refusing.clear()
    cluster.advance(10)
    assert not warnings_of(cluster, pnn)
    assert cluster.counts() == [4, 4, 4]


@pytest.mark.release
def test_an_address_that_no_node_can_put_is_unserved_until_one_can():
    cluster = Addressed()
    address = min(cluster.nodes[0].host.carried)
    for node in cluster.nodes:
        node.host.refusing.add(address)
    del cluster.nodes[0].host.carried[address]
    cluster.give(0, cluster.nodes[0].host.seen())
    cluster.advance(100)
    for node in cluster.nodes:
        assert not node.node.components.addresses.table.entries[address].is_local
        assert not node.node.state.own.flags
    cluster.nodes[2].host.refusing.clear()
    cluster.advance(10)
    assert cluster.holders()[address] == [2]


def poison(cluster, address, seconds, pnns=(0, 1, 2)):
    """For this time, the health check of these nodes fails while they have the address."""
    for _ in range(seconds):
        for pnn in pnns:
            node = cluster.nodes[pnn]
            node.failing_scripts = frozenset({"90.site"})
            node.verdicts["monitor"] = (errno.ENOEXEC, "failed") if address in node.host.carried else (0, "")
        cluster.advance(1)


@pytest.mark.release
@pytest.mark.parametrize("count", [2, pytest.param(3, marks=pytest.mark.long)])
def test_an_address_that_makes_each_node_fail_comes_to_rest_until_that_ends(count, monkeypatch):
    monkeypatch.setattr(relapses, "REFUSAL_S", 500.0)
    cluster = Addressed(count)
    address, pnns = ADDRESSES[0], range(count)
    poison(cluster, address, 200, pnns)
    removals(cluster)
    poison(cluster, address, 100, pnns)
    assert not removals(cluster)
    cluster.check_hosted()
    (holder,) = cluster.holders()[address]
    assert all(address in "".join(warnings_of(cluster, pnn)) for pnn in pnns if pnn != holder)
    for node in cluster.nodes:
        node.verdicts.clear()
    cluster.advance(70)
    cluster.nodes[holder].verdicts["monitor"] = (errno.ENOEXEC, "another fault")
    cluster.advance(20)
    assert cluster.counts()[holder] == 0
    cluster.nodes[holder].verdicts.clear()
    cluster.advance(500)
    assert not any(warnings_of(cluster, pnn) for pnn in pnns)
    assert cluster.counts() == [len(ADDRESSES) // count] * count


def test_an_address_that_makes_each_node_fail_still_leaves_a_dead_node():
    cluster = Addressed()
    poison(cluster, ADDRESSES[0], 130)
    cluster.kill(cluster.holders()[ADDRESSES[0]][0])
    cluster.advance(5)
    cluster.check_hosted()

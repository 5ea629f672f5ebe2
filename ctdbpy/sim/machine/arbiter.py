# SPDX-License-Identifier: GPL-3.0-or-later
"""The arbiter's host, the paths to it, and their faults. Its decisions are made by the real `Voter`."""

from __future__ import annotations

from functools import partial
from random import Random
from typing import Final

from ctdbpy.core import inputs
from ctdbpy.core.arbitration.voter import Voter, VoterRecord
from ctdbpy.sim.machine.base import Machine
from ctdbpy.sim.world import World
from ctdbpy.wire.arbiter import ReplyFlag, VoteReply, VoteRequest

ADDRESS: Final = "10.9.0.1"
#: How long a datagram travels: the arbiter is up to 50 ms away.
DELAY_S: Final = (0.0005, 0.025)
#: On a flaky path, datagrams are lost this often, and others are late and overtake each other.
LOSS: Final = 0.3
FLAKY_DELAY_S: Final = (0.001, 0.7)
#: How long the two syncs of a record take, and how long on a slow disk.
WRITE_S: Final = (0.0001, 0.002)
SLOW_WRITE_S: Final = (0.5, 4.0)
#: How long a restart takes.
RESTART_S: Final = (0.01, 0.5)


class SimArbiter:
    """It runs from the start, with an empty disk."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._numbers = Random(f"arbiter of {world.seed}")
        #: All that the disk has ever held. The last one is what it holds now.
        self.records: list[VoterRecord | None] = [None]
        self._voter: Voter | None = None
        self._cut: set[int] = set()
        self._flaky: set[int] = set()
        self._is_slow = False
        #: By pnn: when it last granted the vote to that node.
        self.granted_s: dict[int, float] = {}
        self.boot()

    def send(self, node: Machine, request: VoteRequest) -> None:
        """A node sends a request. The reply becomes an input of its daemon."""
        incarnation = node.incarnation

        def arrive() -> None:
            if self._voter is not None:
                self._voter.answer(request, self._world.now_s, send_reply)

        def send_reply(reply: VoteReply) -> None:
            if reply.flags & ReplyFlag.GRANTED:
                self.granted_s[node.pnn] = self._world.now_s
            if (delay_s := self._delay_s(node.pnn)) is not None and node.is_running(incarnation):
                node.later(delay_s, partial(node.step, inputs.ArbiterAnswered(reply)))

        if (delay_s := self._delay_s(node.pnn)) is not None:
            self._world.later(delay_s, arrive)

    def _delay_s(self, pnn: int) -> float | None:
        """How long the next datagram from or to this node travels. None: it is lost."""
        if pnn in self._cut or (pnn in self._flaky and self._world.random.random() < LOSS):
            return None
        return self._world.random.uniform(*(FLAKY_DELAY_S if pnn in self._flaky else DELAY_S))

    def _store(self, record: VoterRecord) -> None:
        voter = self._voter
        assert voter is not None

        def finish() -> None:
            if self._voter is voter:
                self.records.append(record)
                voter.on_stored(is_good=True)

        self._world.later(self._numbers.uniform(*(SLOW_WRITE_S if self._is_slow else WRITE_S)), finish)

    # -- faults -----------------------------------------------------------------------------------

    def boot(self) -> None:
        if self._voter is None:
            new_number = partial(self._numbers.randrange, 1, 1 << 64)
            self._voter = Voter(self.records[-1], self._world.now_s, self._store, new_number)

    def power_off(self) -> None:
        self._world.log("the arbiter loses power")
        self._voter = None

    def restart(self) -> None:
        self.power_off()
        self._world.later(self._world.random.uniform(*RESTART_S), self.boot)

    def replace_disk(self, record: VoterRecord | None) -> None:
        """Restart with an empty disk, or with an old one."""
        self.restart()
        self._world.log(f"the arbiter gets {'an old' if record else 'an empty'} disk")
        self.records.append(record)

    def cut(self, pnn: int) -> None:
        self._world.log(f"cut n{pnn} <-> arbiter")
        self._cut.add(pnn)

    def make_flaky(self, pnn: int) -> None:
        self._world.log(f"the path from n{pnn} to the arbiter is flaky")
        self._flaky.add(pnn)

    def slow_down(self) -> None:
        self._world.log("the arbiter's disk is slow")
        self._is_slow = True

    def heal(self) -> None:
        """Repair the paths and the disk, and boot."""
        self._is_slow = False
        self._cut.clear()
        self._flaky.clear()
        self.boot()

# SPDX-License-Identifier: GPL-3.0-or-later
"""One seed: a minute of a workload with faults, then some time without, then the checks.

python -m tests.simulation.cache.run SEED          prints each call of this seed
python -m tests.simulation.cache.run FIRST END     lists the failing seeds of a range
"""

from __future__ import annotations

import errno
import gc
import math
import sys
from functools import partial

from ctdbpy.core.procedures import Cancelled
from tests.simulation.cache.workloads import WORKLOADS
from tests.simulation.cache.world import Host, World

_FAULTS_S, _CALM_S = 60, 10
_FAULT_ERRORS = errno.EHOSTDOWN, errno.ENOSPC, errno.EIO


def simulate(seed, *, is_verbose=False):
    world = World(seed, is_verbose=is_verbose)
    gc.disable()  # the core has weak references, so a collection would change the run
    try:
        world.complete(Run(world, WORKLOADS[seed % len(WORKLOADS)](world)).play())
    except Exception as error:
        error.add_note(f"replay: python -m tests.simulation.cache.run {seed}")
        raise
    finally:
        gc.enable()


class Run:
    def __init__(self, world, workload):
        self.world, self.workload, self.choose = world, workload, world.random.choice
        self.programs, self.has_crashed, self.end_s = {}, False, math.inf
        world.server.has_pre_op = self.choose([False, True])
        for name in (b"east", b"west"):
            options = {each: self.choose([False, True]) for each in ("writes_back", "has_stream", "waits")}
            options |= {
                "max_age_s": self.choose([0, 1, 5, 30, 600]),
                "delay_s": self.choose([0.01, 0.05, 0.15]),
            }
            world.log(name, options)
            Host(world, name, **options)

    async def play(self):
        world = self.world
        await self.workload.prepare()
        users = map(self.use, world.hosts * self.workload.programs_per_host)
        await world.gather("play", [self.disturb(), *users])
        await world.sleep(15)
        for host in world.hosts:
            numbers = host.fs.statistics()
            left = {each: numbers.get(each) for each in ("journal_names", "journal_bytes", "unsent_bytes")}
            assert not any(left.values()), f"stuck: {left}"
            assert len(host.process.running) == 1 + host.has_stream, f"stuck: {list(host.process.running)}"
        assert not any(each.locks for each in world.server.inodes.values()), "stuck: a lock"
        self.workload.check()
        for path in world.server.files():
            # As with a kernel's mount, a crash leaves the hidden names of open files.
            assert b"/." not in path or (b"/.nfs" in path and self.has_crashed), f"temporary: {path}"

    async def use(self, host):
        while self.world.now_s < self.end_s:
            pause_s = self.choose([0.5, 3] if host is self.world.main else [0.01, 0.5, 4])
            await self.world.sleep(pause_s * self.world.random.random())
            await self.workload.turn(host, partial(self.run_program, host))

    async def run_program(self, host, step):
        world, began_s = self.world, self.world.now_s
        self.programs[program := host.process.spawn("program", step)] = host
        try:
            await program
            world.log(host.name, "program succeeded")
            return True
        except Cancelled:
            if world.main.process.is_dead or not program.done:
                raise
        except OSError as error:
            world.log(host.name, "program failed:", error)
            has_cause = error.errno in _FAULT_ERRORS and host.troubled_s > began_s - 8
            assert has_cause or error.errno in self.workload.errors, f"error: {error}"
        finally:
            del self.programs[program]
        # What a failed program has written may still arrive, so its turn lasts until then.
        await world.sleep(4 * host.link.delay_s)
        while host.link.held or not all(each.done for each in host.releases):
            await world.sleep(0.25)
        return False

    async def disturb(self):
        await self.world.gather("faults", map(self.disturb_office, self.world.hosts[1:]))
        self.end_s = self.world.now_s + _CALM_S

    async def disturb_office(self, host):
        world = self.world
        faults = world.random.sample(["cut", "cut", "pause", "loss", "crash", "kill", "disk", "server"], 4)
        while world.now_s < _FAULTS_S:
            await world.sleep(self.choose([0, 1, 6]) * world.random.random())
            for _ in range(world.random.randrange(8)):  # most faults begin between a call and its reply
                called = world.sleep(1)
                host.link.after_call = called.resolve
                await called
            for fault in world.random.sample(faults, self.choose([1, 1, 2])):
                world.log(host.name, "FAULT", fault)
                self.begin_fault(host, fault)
                await world.sleep(self.choose([0.3, 2, 7, 12]) * world.random.uniform(0.8, 1.2))
            world.log(host.name, "FAULTS END")
            host.link.restore()
            host.link.loss, host.store.is_full, host.troubled_s = 0, False, world.now_s
            world.server.full_gids.discard(host.who.gid)

    def begin_fault(self, host, fault):
        host.troubled_s = math.inf
        match fault:
            case "cut":
                host.link.cut()
            case "pause":
                host.link.cut()
                host.link.held = host.link.held or []
            case "loss":
                host.link.loss = 0.15
            case "crash":
                host.crash()
                self.has_crashed = True
            case "kill":
                for program in [each for each, its_host in self.programs.items() if its_host is host]:
                    program.cancel()
            case "disk":
                host.store.is_full = True
            case "server":
                self.world.server.full_gids.add(host.who.gid)


if __name__ == "__main__":
    if len(sys.argv) == 2:
        simulate(int(sys.argv[1]), is_verbose=True)
    for seed in range(int(sys.argv[1]), int(sys.argv[-1])):
        try:
            simulate(seed)
        except Exception as error:
            print(seed, WORKLOADS[seed % len(WORKLOADS)].__name__, repr(error)[:160], flush=True)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Virtual time, and hosts that drive the cache's core as the kernel does."""

from __future__ import annotations

import errno
import itertools
import math
import stat
from collections import Counter, defaultdict
from contextlib import asynccontextmanager, nullcontext
from random import Random

from ctdbpy.cache.core.filesystem import FileSystem
from ctdbpy.cache.core.model import CHUNK, MODIFY, READ, Attr, NewFile, Range, User, failure, ignoring
from ctdbpy.cache.core.state import State
from ctdbpy.core.procedures import Runner, Semaphore
from tests.simulation.cache.disk import Journal, Store
from tests.simulation.cache.server import OUTAGE_S, Link, Server


class World(Runner):
    def __init__(self, seed=0, *, is_verbose=False):
        super().__init__()
        self.now_s, self.random, self.server, self.hosts = 1.0, Random(seed), Server(), []
        self.is_verbose, self._steps = is_verbose, 0
        self.main = Host(self, b"main", delay_s=0, max_age_s=0)

    def log(self, *words):
        if self.is_verbose:
            print(f"{self.now_s:8.3f}", *(_brief(each) for each in words))

    def make_ready(self, procedure):
        self._steps += 1
        assert self._steps < 50_000, "stuck: procedures spin while no time passes"
        super().make_ready(procedure)

    def complete(self, work, timeout_s=600):
        """Run the work to its end, and then stop all hosts."""
        procedure, end_s = self.spawn("work", work), self.now_s + timeout_s
        procedure.when_done(lambda: None)  # keeps its exception for `result`
        try:
            self.run()
            while not procedure.done:
                assert self.now_s < end_s, "stuck: a program never ends"
                self._steps = 0
                self.wake(self.deadline_s)
                self.run()
            return procedure.result()
        finally:
            self._steps = 0
            procedure.cancel()
            for host in self.hosts:
                host.process.kill()
            self.run()


class Process:
    """The `Runner` of one mount. Its procedures can be ended together."""

    gather = Runner.gather

    def __init__(self, world):
        self.world, self.sleep, self.running, self.is_dead = world, world.sleep, {}, False

    @property
    def now_s(self):
        return self.world.now_s

    def spawn(self, name, work):
        procedure = self.running[work] = self.world.spawn(name, work)
        procedure.when_done(lambda: self.running.pop(work))
        if self.is_dead:
            procedure.cancel()
        return procedure

    def kill(self):
        self.is_dead = True
        for each in self.running.values():
            each.cancel()


class Host:
    """A mount, and the system calls of its programs. Paths are relative to the export."""

    def __init__(
        self,
        world,
        name=b"office",
        *,
        delay_s=0.05,
        max_age_s=30,
        writes_back=False,
        has_stream=False,
        waits=True,
    ):
        self.world, self.name, self.who = world, name, User(1000, len(world.hosts), (), waits)
        self.max_age_s, self.writes_back, self.has_stream = max_age_s, writes_back, has_stream
        self.link, self.store = Link(world, name, delay_s), Store()
        self.journal, self.counters = Journal(world, self.store, name), Counter()
        self._clock = itertools.count(10**9 * (1 + len(world.hosts)))
        self.troubled_s = -math.inf  # when it last had a fault
        world.hosts.append(self)
        self._mount()

    def crash(self):
        """Lose power, and mount again."""
        self.process.kill()
        self.journal.lose_power()
        self.counters["unsent_bytes"] = 0
        self._mount()

    async def go_offline(self):
        self.link.cut()
        await self.world.sleep(OUTAGE_S + 1)

    async def find(self, path):
        node = self.fs.root
        for name in filter(None, path.split(b"/")):
            node = await self.fs.names.lookup(node, name, self.who)
        return node

    async def exists(self, path):
        with ignoring(errno.ENOENT):
            return bool(await self.find(path))
        return False

    async def listdir(self, path):
        await self.fs.listings.open(node := await self.find(path), self.who)
        return {name for name in [*node.entries, *node.pending] if not (e := node.find(name)) or e.node}

    async def mkdir(self, path):
        await self.fs.make(*await self._split(path), self.who, NewFile(stat.S_IFDIR | 0o755))

    async def remove(self, path):
        parent, name = await self._split(path)
        async with self._mutexes[parent]:
            await self.fs.names.lookup(parent, name, self.who)
            await self.fs.remove(parent, name, self.who)

    async def rename(self, old, new):
        """Within one directory."""
        parent, name = await self._split(old)
        async with self._mutexes[parent]:
            await self.fs.names.lookup(parent, name, self.who)
            await self.exists(new)
            await self.fs.rename(parent, name, parent, new.rpartition(b"/")[2], self.who)

    @asynccontextmanager
    async def open(self, path, mode="r"):
        """The modes are "r", "r+", "w", "a" and "x"."""
        fs, file = self.fs, None
        with ignoring(errno.ESTALE):
            file = await self._open(path, mode)
        file = file or await self._open(path, mode)
        try:
            yield file
            await fs.close(file, id(file))
        finally:
            self.releases = [each for each in self.releases if not each.done]
            self.releases.append(fs.state.spawn(self._release(fs, file)))

    async def lock(self, file, verb="lock", *, waits=True):
        span = Range(is_exclusive=True)
        return await self.fs.lock(verb, file, id(file), span, (lambda: True) if waits else None)

    async def read_all(self, file, pause_s=0):
        data = b""
        for offset in range(0, (await self.fs.getattr(file.node, self.who)).size, CHUNK):
            if pause_s:
                await self.world.sleep(pause_s)
            data += await self.fs.read(file, offset, CHUNK)
        return data

    async def read(self, path, pause_s=0):
        async with self.open(path) as file:
            return await self.read_all(file, pause_s)

    async def write(self, path, data, mode="w"):
        async with self.open(path, mode) as file:
            await self.fs.write(file, None if mode == "a" else 0, data)

    def _mount(self):
        def token():
            return self.world.random.randbytes(8).hex().encode()

        self.process, self.releases, self._mutexes = Process(self.world), [], defaultdict(Semaphore)
        ports = self.process, self.link, self.store, self.journal, self.counters
        state = State(*ports, token, self._clock.__next__, self.name, self.max_age_s, self.writes_back)
        self.fs = FileSystem(state, b"/export", self.world.server.root)
        if self.has_stream:
            state.spawn(self._follow_stream())

    async def _follow_stream(self):
        changes, position = self.world.server.changes, None
        while True:
            sent_s, end = self.world.now_s, len(changes)
            if has_arrived := await self.link.travel():
                self.fs.listings.on_changed(
                    dict.fromkeys(changes[end if position is None else position : end])
                )
                self.fs.listings.on_confirmed(self.world.now_s - sent_s, has_gap=position is None)
            position = end if has_arrived else None
            await self.world.sleep(0.1)

    async def _split(self, path):
        directory, _, name = path.rpartition(b"/")
        return await self.find(directory), name

    async def _open(self, path, mode):
        (parent, name), node, creates = await self._split(path), None, mode in "wax"
        async with self._mutexes[parent] if creates else nullcontext():
            with ignoring(errno.ENOENT if creates else 0):
                node = await self.fs.names.lookup(parent, name, self.who)
            if not node:
                with ignoring(errno.EEXIST):
                    return await self.fs.create(parent, name, self.who, 0o100644, is_exclusive=mode == "x")
        if not node or mode == "x":
            raise failure(errno.EEXIST if mode == "x" else errno.ESTALE)
        return await self.fs.open(node, self.who, READ if mode == "r" else MODIFY, truncates=mode == "w")

    async def _release(self, fs, file):
        if self.world.random.random() < 0.3:
            await self.world.sleep(0.001)
        await fs.release(file)


def _brief(value):
    if isinstance(value, Attr):
        return str(value.version)
    if isinstance(value, tuple):
        return " ".join(map(_brief, value))
    return repr(value[:40])[1:] if isinstance(value, bytes) else str(value)[:110]

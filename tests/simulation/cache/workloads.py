# SPDX-License-Identifier: GPL-3.0-or-later
"""What programs do, and what they may expect. Each message of an assertion begins with its checker's name."""

from __future__ import annotations

import errno
import itertools
import math
from collections import Counter, defaultdict

from ctdbpy.cache.core.model import CHUNK, NewAttr, ignoring
from ctdbpy.core.procedures import Semaphore
from tests.simulation.cache.server import patched


class Workload:
    """Each host runs `step` again and again. `confirmed` has the lines that must never be lost."""

    #: Errors that need no fault.
    errors = ()
    programs_per_host = 1

    def __init__(self, world):
        self.world, self.random, self.main = world, world.random, world.main
        self.directory = type(self).__name__.lower().encode()
        self.path, self.confirmed, self._numbers = self.directory + b"/file", [], itertools.count()

    async def prepare(self):
        await self.main.mkdir(self.directory)
        await self.main.write(self.path, b"")

    async def turn(self, host, run):
        """`run` makes a program of a step, and returns whether it has succeeded."""
        await run(self.step(host))

    def check(self):
        kept = b"".join(self.kept(self.path))
        missing = [each for each in self.confirmed if each not in kept]
        assert not missing, f"lost: {missing} of {self.path}"

    def kept(self, path):
        """The server's file, and its reported copies."""
        files, journals = self.world.server.files(), [each.journal for each in self.world.hosts]
        copies = [copy for each in journals for original, copy in each.conflicts if original == path]
        return [files[p] for p in (path, *copies) if p in files] + [
            r for each in journals for r in each.refused
        ]

    def line(self):
        return b"<%d>\n" % next(self._numbers)

    def is_in_journal(self, *hosts):
        return any(row.path.startswith(self.directory) for each in hosts for row in each.journal.load())


class Appends(Workload):
    """`echo >>file`, in turns."""

    def __init__(self, world):
        super().__init__(world)
        self.mutex = Semaphore()

    async def turn(self, host, run):
        async with self.mutex:
            # A delivery is a writer too, and NFS has no atomic append. The main site's calls take no time.
            others = [each for each in self.world.hosts if each is not host]
            if host is self.main or not self.is_in_journal(*others):
                await run(self.step(host))

    async def step(self, host):
        await host.write(self.path, line := self.line(), "a")
        self.confirmed.append(line)


class Git(Workload):
    """The new version is written to a lock file, which then replaces the old one."""

    errors, programs_per_host = (errno.EEXIST, errno.ESTALE), 2

    def __init__(self, world):
        super().__init__(world)
        self.active = Counter()

    async def turn(self, host, run):
        with ignoring(errno.ENOENT):  # a program that has failed leaves its lock file
            owner = self.world.hosts[(await self.main.find(self.path + b".lock")).attr.gid]
            if not self.active[owner] and not self.is_in_journal(owner):
                await self.main.remove(self.path + b".lock")
        self.active[host] += 1
        await run(self.step(host))
        self.active[host] -= 1

    async def step(self, host):
        await host.read(self.path)
        async with host.open(lock := self.path + b".lock", "x") as file:
            # During an outage, O_EXCL excludes only the programs of one host.
            if is_locked := not host.link.outage_s():
                await host.fs.write(file, 0, await host.read(self.path) + (line := self.line()))
        if not is_locked:
            return await host.remove(lock)
        await host.rename(lock, self.path)
        self.confirmed.append(line)


class Sqlite(Workload):
    """A transaction under a lock. Removing the rollback journal commits it."""

    programs_per_host = 2

    async def step(self, host):
        journal = self.path + b"-journal"
        async with host.open(self.path, "r+") as file:
            await host.lock(file)
            if await host.exists(journal) and (saved := await host.read(journal)).endswith(b"."):
                await host.fs.setattr(file.node, host.who, NewAttr(size=len(saved) - 1))
            old = await host.read_all(file)
            await host.write(journal, old + b".")
            await host.fs.write(file, 0, old + (line := self.line()))
            await host.fs.fsync(file)
            await self.world.sleep(self.random.choice([0, 0, 1]))
            await host.remove(journal)
            self.confirmed.append(line)
            await host.lock(file, "unlock")

    def kept(self, path):
        """Under a lock, there are no conflict copies."""
        return [self.world.server.files()[path]]


class Spool(Workload):
    """The main site makes a job whenever the name is free. One office reads the job, and removes it."""

    errors, seen = (errno.ENOENT, errno.ESTALE), b""

    async def turn(self, host, run):
        has_failed = host in self.world.hosts[:2] and not await run(self.step(host))
        if has_failed and self.world.server.files().get(self.path, b"none") in self.seen:
            await self.main.remove(self.path)

    async def prepare(self):
        await self.main.mkdir(self.directory)

    async def step(self, host):
        if host is self.main:
            if not await host.exists(self.path):
                await host.write(self.path, line := self.line(), "x")
                self.confirmed.append(line)
        elif (job := await host.read(self.path)) not in self.seen:
            self.seen += job
            await host.remove(self.path)

    def kept(self, path):
        return [self.seen, *super().kept(path)]


class Saves(Workload):
    """One office saves by rename, and all hosts read. They always find a whole version."""

    errors = (errno.ESTALE,)

    async def prepare(self):
        await super().prepare()
        self.versions, self.saved = [b"first"], 0
        await self.main.write(self.path, b"first")

    async def turn(self, host, run):
        steps = [self.read(host), *([self.save(host)] if host is self.world.hosts[1] else [])]
        await self.world.gather("saves", map(run, steps))

    async def read(self, host):
        assert await host.read(self.path, self.random.choice([0, 1])) in self.versions, "mixed: half a save"

    async def save(self, host):
        self.versions.append(data := self.line() * self.random.choice([1, 5000]))
        temporary = self.path + b"%d" % len(self.versions)
        await host.write(temporary, data, self.random.choice("wx"))
        await host.rename(temporary, self.path)
        self.saved = len(self.versions) - 1

    def check(self):
        assert set(self.kept(self.path)) & set(self.versions[self.saved :]), "lost: the last save"


class Readers(Workload):
    """The main site rewrites, replaces and removes a file. The offices read it, sometimes slowly."""

    errors, programs_per_host = (errno.ESTALE,), 2

    async def prepare(self):
        await self.main.mkdir(self.directory)
        self.current, self.ended_s = None, {None: math.inf}

    async def step(self, host):
        if host is not self.main:
            await self.read(host)
        elif self.random.random() < 0.2:
            await self.change()

    async def change(self):
        data, how = (
            self.line() * self.random.choice([1, 2, 5000, CHUNK // 3, CHUNK + 1, CHUNK + 9]),
            self.random.random(),
        )
        if how < 0.2 and self.current:
            data = await self.main.remove(self.path)
        elif how < 0.5:
            await self.main.write(self.path + b".new", data)
            await self.main.rename(self.path + b".new", self.path)
        else:
            await self.main.write(self.path, data)
        self.ended_s[self.current], self.ended_s[data], self.current = self.world.now_s, math.inf, data

    async def read(self, host):
        began_s, stale, data = self.world.now_s, host.counters["stale_answers"], None
        age_s = max(host.max_age_s, 3 * host.has_stream)
        if host.has_stream and host.troubled_s < began_s - 2:
            age_s = 0.2 + 8 * host.link.delay_s
        if self.random.random() < 0.7 or b"file" in await host.listdir(self.directory):
            with ignoring(errno.ENOENT):
                data = await host.read(self.path, self.random.choice([0, 0, 1]))
        assert data in self.ended_s, f"mixed: {len(data)} bytes, from {data[:8]} to {data[-8:]}"
        if stale == host.counters["stale_answers"]:
            assert began_s - self.ended_s[data] <= age_s, f"old: {began_s - self.ended_s[data]:.2f} s"


class Private(Workload):
    """Each office has files of its own, which must match a model. A step that fails gives its files up."""

    async def prepare(self):
        await self.main.mkdir(self.directory)
        self.models, self.mounts = defaultdict(dict), {}

    async def step(self, host):
        model, choose = self.models[host], self.random.choice
        if self.mounts.get(host) is not host.fs:  # after a crash, the listing on the disk may be outdated
            await host.listdir(self.directory)
            if host.link.outage_s():
                return
            self.mounts[host] = host.fs
        while len(model) < 3:
            model[self.path + b"%d" % next(self._numbers)] = None
        path, other = self.random.sample(list(model), 2)
        self.check_conflicts(host)
        verb = choose(["w", "x"] if model[path] is None else ["r", "r", "w", "a", "r+", "rename", "remove"])
        self.world.log(host.name, verb, path, other)
        if verb == "r":
            data = await host.read(path)
            assert data == model[path], f"lost: {path} reads as {data[:40]}"
            return
        data = model.pop(path)
        if verb == "rename":
            del model[other]
            await host.rename(path, other)
            model[path], model[other] = None, data
        elif verb == "remove":
            model[path] = await host.remove(path)
        else:
            model[path] = await self.edit(host, path, verb, b"" if verb in "wx" else data)

    async def edit(self, host, path, mode, data):
        choose = self.random.choice
        async with host.open(path, mode) as file:
            for _ in range(choose([1, 2, 5])):
                offset = len(data) if mode == "a" else self.random.randrange(len(data) + 3)
                more = self.line() * choose([1, 1, 1, 9, 4000, CHUNK // 5])
                await host.fs.write(file, None if mode == "a" else offset, more)
                data = patched(data, offset, more)
                match self.random.randrange(8):
                    case 0 | 1:
                        await host.fs.fsync(file)
                    case 2:
                        await host.fs.setattr(file.node, host.who, NewAttr(size=offset))
                        data = data[:offset]
                    case 3:
                        found = await host.read_all(file)
                        await host.fs.fsync(file)
                        assert found == data, f"lost: a write to the open file {path}"
                await self.world.sleep(choose([0, 0, 0, 0.7, 2]))
        return data

    def check_conflicts(self, host):
        assert not dict(host.journal.conflicts).keys() & self.models[host], (
            f"conflict: {host.journal.conflicts}"
        )

    def check(self):
        for host, model in self.models.items():
            self.check_conflicts(host)
            for path, data in model.items():
                assert self.world.server.files().get(path) == data, f"lost: {path}"


WORKLOADS = (Appends, Git, Sqlite, Spool, Saves, Readers, Private)

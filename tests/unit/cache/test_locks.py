# SPDX-License-Identifier: GPL-3.0-or-later
"""Locks are the server's, and protect what their holders write."""

from __future__ import annotations

import errno

from ctdbpy.cache.core.model import MODIFY
from tests.unit.cache.scene import fails, scene


async def is_locked(world):
    async with world.main.open(b"f", "r+") as file:
        return bool(await world.main.lock(file, "test"))


@scene()
async def test_a_lock_shows_what_the_last_holder_wrote_and_ends_with_close(world, office):
    async with office.open(b"f", "r+") as file:
        async with world.main.open(b"f", "r+") as theirs:
            await world.main.lock(theirs)
            with fails(errno.EAGAIN):
                await office.lock(file, waits=False)
            await world.main.fs.write(theirs, 0, b"newer")
        await office.lock(file)
        assert await office.read_all(file) == b"newer"
        assert await is_locked(world)
    assert not await is_locked(world)


@scene()
async def test_the_next_mount_releases_the_locks_of_a_crashed_one(world, office):
    await office.lock(await office.fs.open(await office.find(b"f"), office.who, MODIFY))
    office.crash()
    await world.sleep(2)
    assert not await is_locked(world)


@scene()
async def test_a_lock_is_reclaimed_in_the_grace_period(world, office):
    async with office.open(b"f", "r+") as file:
        await office.lock(file)
        world.server.inodes[file.node.handle].locks.clear()
        world.server.is_in_grace = True
        await world.sleep(5)
        assert world.server.inodes[file.node.handle].locks


@scene()
async def test_writes_fail_after_another_host_has_got_the_lock(world, office):
    async with office.open(b"f", "r+") as file, world.main.open(b"f", "r+") as theirs:
        await office.lock(file)
        world.server.inodes[file.node.handle].locks.clear()
        await world.main.lock(theirs)
        await world.sleep(5)
        with fails(errno.EIO):
            await office.fs.write(file, 0, b"new")


@scene(writes_back=True)
async def test_a_locked_directory_is_written_through_and_others_before_the_unlock(world, office):
    await office.mkdir(b"d")
    async with office.open(b"f", "r+") as file:
        await office.lock(file)
        await office.write(b"g", b"beside")
        await office.write(b"d/g", b"below")
        assert set(world.server.files()) == {b"f", b"g"}
        await office.lock(file, "unlock")
        assert world.server.files()[b"d/g"] == b"below"


@scene(writes_back=True)
async def test_a_program_that_saves_all_the_time_does_not_hold_up_an_unlock(world, office):
    async def save():
        while True:
            await office.write(b"d/new", b"saved")
            await office.rename(b"d/new", b"d/g")

    await office.mkdir(b"d")
    office.process.spawn("save", save())
    async with office.open(b"f", "r+") as file:
        await office.lock(file)
        await world.sleep(2)
    assert world.now_s < 20


@scene(writes_back=True, delay_s=0.01)
async def test_a_lock_that_was_awaited_during_an_outage_shows_the_servers_file(world, office):
    async with office.open(b"f", "r+") as file:
        await office.go_offline()
        locked = office.process.spawn("lock", office.lock(file))
        await world.main.write(b"f", b"newer")
        await world.sleep(0.3)
        async with office.open(b"f", "r+"):
            office.link.restore()
            await locked
            assert await office.read_all(file) == b"newer"

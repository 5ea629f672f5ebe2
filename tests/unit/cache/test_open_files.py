# SPDX-License-Identifier: GPL-3.0-or-later
"""Files that stay open while they get new names, versions and writers."""

from __future__ import annotations

import errno

import pytest

from ctdbpy.cache.core.model import READ, NewAttr, failure
from tests.unit.cache.scene import scene


async def make_snapshot(world, office, cause):
    """Leave the readers of "f" with a version that is not the cache's newest."""
    match cause:
        case "link":
            await office.fs.link(await office.find(b"f"), office.fs.root, b"g", office.who)
        case "chmod":
            await world.main.fs.setattr(await world.main.find(b"f"), world.main.who, NewAttr(0o100600))
        case "write":
            await world.main.write(b"f", b"odd", "r+")
    await world.sleep(1)
    await office.read(b"f")


@pytest.mark.parametrize("mode", ["r+", "w"])
@pytest.mark.parametrize("cause", ["link", "chmod", "write"])
@scene(has_stream=True)
async def test_a_reader_sees_the_writes_of_its_own_host(world, office, cause, mode):
    async with office.open(b"f") as file:
        await make_snapshot(world, office, cause)
        assert file.node.successor
        await office.write(b"f", b"new", mode)
        assert await office.read_all(file) == b"new"


@scene(has_stream=True)
async def test_a_reader_sees_a_new_link(world, office):
    async with office.open(b"f") as file:
        await make_snapshot(world, office, "link")
        assert (await office.fs.getattr(file.node, office.who)).nlink == 2


@scene(has_stream=True)
async def test_a_removed_file_stays_for_the_reader_of_an_older_version(world, office):
    async with office.open(b"f"):
        await make_snapshot(world, office, "chmod")
        await office.remove(b"f")
        await world.sleep(1)
        assert list(world.server.files().values()) == [b"old"]
    await world.sleep(1)
    assert not world.server.files()


@pytest.mark.parametrize("is_replaced", [False, True])
@scene()
async def test_a_hidden_name_is_removed_as_the_user_who_removed_the_file(world, office, is_replaced):
    def remove_as_owner(who, *args, remove=world.server.remove):
        if who.uid != office.who.uid:
            raise failure(errno.EACCES)
        return remove(who, *args)

    world.server.remove = remove_as_owner
    file = await office.fs.open(await office.find(b"f"), office.who._replace(uid=7), READ)
    await office.write(b"g", b"new")
    await (office.rename(b"g", b"f") if is_replaced else office.remove(b"f"))
    await office.fs.release(file)
    assert list(world.server.files().values()) == [b"new"]


@scene()
async def test_two_links_that_are_removed_together_leave_no_hidden_name(world, office):
    await office.mkdir(b"d")
    async with office.open(b"f") as file:
        await office.fs.link(file.node, await office.find(b"d"), b"g", office.who)
        await world.gather("remove", map(office.remove, [b"f", b"d/g"]))
    await world.sleep(3)
    assert not world.server.files()


@scene()
async def test_a_directory_can_be_removed_right_after_the_close_of_its_last_file(world, office):
    async def slow_remove(who, name, is_directory):
        await world.sleep(0 if is_directory else 1)
        return world.server.remove(who, name, is_directory)

    await office.mkdir(b"d")
    async with office.open(b"d/g", "w"):
        await office.remove(b"d/g")
        office.link.remove = slow_remove
    await world.sleep(0.01)
    await office.remove(b"d")


@scene()
async def test_a_rename_onto_another_link_of_the_file_leaves_both_names(world, office):
    await office.fs.link(await office.find(b"f"), office.fs.root, b"g", office.who)
    await office.rename(b"f", b"g")
    assert await office.listdir(b"") == {b"f", b"g"}

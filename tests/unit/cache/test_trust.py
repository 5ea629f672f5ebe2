# SPDX-License-Identifier: GPL-3.0-or-later
"""Which answers need the server: by age, stream, barrier and rights."""

from __future__ import annotations

import errno

import pytest

from ctdbpy.cache.core.model import READ, ignoring
from ctdbpy.cache.core.trees import Walk
from tests.unit.cache.scene import fails, scene


@scene(max_age_s=10)
async def test_readers_need_no_call_until_the_maximum_age(world, office):
    await world.main.write(b"f", b"new")
    assert await office.read(b"f") == b"old"
    assert not await office.exists(b"g")
    assert not office.link.calls
    await world.sleep(10)
    assert await office.read(b"f") == b"new"


@scene(max_age_s=1, has_stream=True)
async def test_with_the_stream_an_answer_holds_until_a_change_is_reported(world, office):
    await world.sleep(20)
    assert await office.read(b"f") == b"old"
    assert not office.link.calls
    await world.main.write(b"f", b"new")
    await world.sleep(0.6)
    assert await office.read(b"f") == b"new"


@scene(has_stream=True)
async def test_a_gap_in_the_stream_invalidates_all_answers(world, office):
    await office.go_offline()
    await world.main.write(b"f", b"new")
    office.link.restore()
    await world.sleep(1)
    assert await office.read(b"f") == b"new"


@scene(max_age_s=1, waits=False)
async def test_cached_files_can_be_read_after_a_restart_during_an_outage(world, office):
    await office.go_offline()
    office.crash()
    assert await office.read(b"f") == b"old"


@scene()
async def test_a_writer_opens_the_file_that_has_the_name_now(world, office):
    await world.main.rename(b"f", b"f.1")
    await world.main.write(b"f", b"theirs")
    await office.write(b"f", b" ours", "a")
    assert world.server.files() == {b"f.1": b"old", b"f": b"theirs ours"}


@scene()
async def test_an_empty_write_does_not_keep_a_file_trusted(world, office):
    await office.write(b"f", b"", "a")
    await world.main.write(b"f", b"new")
    await world.sleep(30)
    assert await office.read(b"f") == b"new"


@scene()
async def test_after_an_exclusive_create_the_directories_above_are_current(world, office):
    await office.mkdir(b"d")
    await office.listdir(b"")
    await world.main.write(b"f", b"new")
    await world.main.write(b"g", b"made")
    await office.write(b"d/lock", b"", "x")
    assert (await office.read(b"f"), await office.read(b"g")) == (b"new", b"made")


@scene(max_age_s=0)
async def test_a_reader_keeps_its_version(world, office):
    async with office.open(b"f") as file:
        await world.main.write(b"f", b"rewritten")
        assert await office.read(b"f") == b"rewritten"
        assert await office.read_all(file) == b"old"


@scene(max_age_s=0)
async def test_a_reader_at_the_end_sees_what_is_appended(world, office):
    async with office.open(b"f") as file:
        await office.read_all(file)
        await world.main.write(b"f", b" more", "a")
        assert await office.read_all(file) == b"old more"


@scene()
async def test_a_cached_file_is_refused_to_a_user_for_as_long_as_the_server_refuses(world, office):
    node, office.who = await office.find(b"f"), office.who._replace(uid=7)
    world.server.refused_uids.add(7)
    with fails(errno.EACCES):
        await office.fs.open(node, office.who, READ)
    await office.go_offline()
    with fails(errno.EACCES):
        await office.fs.open(node, office.who, READ)
    office.link.restore()
    world.server.refused_uids.clear()
    assert await office.read(b"f") == b"old"


@scene()
async def test_a_program_that_polls_for_a_lock_file_gets_it_soon(world, office):
    await world.main.remove(b"f")
    with fails(errno.EEXIST):
        await office.write(b"f", b"", "x")
    await world.sleep(1)
    await office.write(b"f", b"", "x")


@scene()
async def test_a_new_file_of_another_host_may_refer_to_other_new_files(world, office):
    await office.mkdir(b"objects")
    await world.main.write(b"objects/1", b"")
    await world.main.write(b"ref", b"objects/1")
    assert await office.exists(await office.read(b"ref"))


@scene(max_age_s=10)
async def test_a_cold_walk_waits_for_few_round_trips(world, office):
    async def make(path, depth):
        await world.main.mkdir(path)
        for number in range(5 if depth else 0):
            await make(b"%s/%d" % (path, number), depth - 1)

    async def walk(path):
        for name in sorted(await office.listdir(path)):
            await walk(path + b"/" + name)

    async def travel():
        await world.sleep(0.05)
        return True

    await make(b"tree", 3)
    await world.sleep(10)
    office.link.travel, began_s = travel, world.now_s
    await walk(b"tree")
    assert round((world.now_s - began_s) / 0.1) <= 9  # for 156 directories


@scene()
async def test_drop_removes_content_and_listings_from_the_disk(world, office):
    await Walk(office.fs, "drop").run([b""])
    await world.sleep(2)
    assert not office.store.contents and not office.store.listings


@pytest.mark.parametrize("size", [10, 2 << 20])
@pytest.mark.parametrize("is_appended", [False, True])
@scene(max_age_s=0)
async def test_a_file_that_changes_while_it_is_opened_is_not_cut_off(world, office, size, is_appended):
    async def slow_access(*args):
        await world.sleep(1)
        office.fs.listings.on_changed([node.attr.fileid])
        return world.server.access(*args)

    await world.main.write(b"f", first := b"1" * size)
    node = await office.find(b"f")
    office.link.access = slow_access
    file = await office.fs.open(node, office.who, READ)
    await world.main.write(b"f", b"2" * (size + 1), "a" if is_appended else "w")
    with ignoring(0 if is_appended or size == 10 else errno.ESTALE):
        assert set(await office.read_all(file)) == set(first)


@scene(max_age_s=0)
async def test_a_walk_ends_after_the_acls_are_saved(world, office):
    office.link.has_acls = True
    await world.main.write(b"f", b"")
    office.store.facts.clear()
    await Walk(office.fs, "warm").run([b"f"])
    assert b"acl " + office.fs.root.find(b"f").node.handle in office.store.facts

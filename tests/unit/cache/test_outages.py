# SPDX-License-Identifier: GPL-3.0-or-later
"""An outage that begins or ends in the middle of a program's work."""

from __future__ import annotations

import errno

import pytest

from ctdbpy.cache.core.model import READ, User
from ctdbpy.cache.core.trees import Walk
from tests.unit.cache.scene import fails, lose_reply, scene


@scene(waits=False)
async def test_the_holder_of_a_new_lock_file_gets_no_old_content(world, office):
    await world.main.write(b"f", b"newer")
    async with office.open(b"f.lock", "x"):
        office.link.cut()
        with fails(errno.EHOSTDOWN):
            await office.read(b"f")
    await world.sleep(1)
    assert await office.read(b"f") == b"old"


@scene(waits=False)
async def test_an_old_lock_file_does_not_stop_readers(world, office):
    async with office.open(b"f.swp", "x"):
        await world.sleep(10)
        office.link.cut()
        assert await office.read(b"f") == b"old"


@scene(waits=False)
async def test_the_holder_of_a_new_lock_gets_no_old_size(world, office):
    async with office.open(b"f", "r+") as file:
        await office.lock(file)
        office.link.cut()
        with fails(errno.EHOSTDOWN):
            await office.fs.getattr(file.node, office.who)


@scene(writes_back=True)
async def test_a_writer_that_opened_an_old_version_does_not_overwrite_the_new_one(world, office):
    await office.go_offline()
    await world.main.write(b"f", b" theirs", "a")
    async with office.open(b"f", "r+") as file:
        office.link.restore()
        await world.sleep(3)
        with fails(errno.ESTALE):
            await office.fs.write(file, 3, b" ours")


@scene(writes_back=True)
async def test_a_reserved_name_does_not_conflict_with_its_own_draft(world, office):
    lose_reply(office, "setattr", for_s=10)
    await office.write(b"g", b"new", "x")
    await world.sleep(20)
    assert world.server.files() == {b"f": b"old", b"g": b"new"}


@pytest.mark.parametrize("is_removed", [False, True])
@scene(writes_back=True)
async def test_a_reserved_name_is_recognised_after_a_crash(world, office, is_removed):
    lose_reply(office, "create", for_s=10)
    await office.write(b"g", b"new", "x")
    if is_removed:
        await office.remove(b"g")
    office.crash()
    await world.sleep(20)
    assert world.server.files() == {b"f": b"old"} | ({} if is_removed else {b"g": b"new"})


@scene(writes_back=True)
async def test_a_closed_draft_is_saved_soon_after_the_disk_has_room_again(world, office):
    with fails(errno.ENOSPC):
        async with office.open(b"g", "w") as file:
            await office.fs.write(file, 0, b"new")
            office.journal.save = refuse
    await world.sleep(1)
    del office.journal.save
    await world.sleep(10)
    assert world.server.files()[b"g"] == b"new"


def refuse(*_rows):
    raise OSError(errno.ENOSPC, "")


@pytest.mark.parametrize("is_reply_lost", [False, True])
@scene(waits=False)
async def test_the_hidden_name_of_an_open_file_is_removed_afterwards(world, office, is_reply_lost):
    async with office.open(b"f"):
        if is_reply_lost:
            lose_reply(office, "rename", for_s=10)
            with fails(errno.EHOSTDOWN):
                await office.remove(b"f")
        else:
            await office.remove(b"f")
            await office.go_offline()
    await world.sleep(3)
    office.link.restore()
    await world.sleep(10)
    assert not world.server.files()


@scene()
async def test_a_removal_whose_reply_is_lost_neither_removes_nor_hides_a_new_file(world, office):
    lose_reply(office, "remove", lambda: world.main.write(b"f", b"next"))
    await office.remove(b"f")
    assert await office.read(b"f") == b"next"


@scene()
async def test_a_name_that_a_create_has_found_does_not_count_as_absent(world, office):
    await world.main.write(b"g", b"theirs")
    lose_reply(office, "lookup", for_s=10)
    await office.write(b"g", b" ours", "a")
    assert world.server.files()[b"g"] == b"theirs ours"


@scene(writes_back=True)
async def test_a_file_that_was_only_opened_for_writing_stays_in_the_saved_listing(world, office):
    await office.go_offline()
    await office.write(b"f", b"", "a")
    office.fs.state.unsaved[office.fs.root] = 0
    await world.sleep(1)
    office.crash()
    assert await office.read(b"f") == b"old"


@scene(waits=False)
async def test_a_user_whom_a_hidden_acl_may_exclude_needs_the_server(world, office):
    node = await office.find(b"f")
    await office.go_offline()
    with fails(errno.EHOSTDOWN):
        await office.fs.open(node, User(2000, node.attr.gid), READ)

    async def restore():
        await world.sleep(30)
        office.link.restore()

    world.spawn("restore", restore())
    await office.fs.open(node, User(2000, node.attr.gid, waits=True), READ)


@scene(waits=False)
async def test_a_walk_stores_the_answers_for_the_users_of_the_mount(world, office):
    admitted, excluded = User(2000, 7), User(2001, 7)
    for who in (admitted, excluded):
        await office.fs.names.lookup(office.fs.root, b"f", who)
    world.server.refused_uids = {excluded.uid}
    await Walk(office.fs, "warm").run([b""])
    await office.go_offline()
    office.crash()
    node = await office.fs.names.lookup(office.fs.root, b"f", admitted)
    await office.fs.open(node, admitted, READ)
    with fails(errno.EACCES):
        await office.fs.open(node, excluded, READ)

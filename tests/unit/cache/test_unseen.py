# SPDX-License-Identifier: GPL-3.0-or-later
"""A program does not remove, truncate or replace a file that has changed since it was read."""

from __future__ import annotations

import errno

import pytest

from ctdbpy.cache.core.model import NOW, READ, NewAttr
from ctdbpy.cache.core.reads import SMALL
from ctdbpy.cache.core.unseen import Target
from tests.unit.cache.scene import fails, lose_reply, scene

DESTRUCTIONS = ["remove", "rename", "open", "truncate"]


async def destroy(office, how, path=b"f"):
    match how:
        case "remove":
            await office.remove(path)
        case "rename":
            await office.write(b"next", b"ours")
            await office.rename(b"next", path)
        case "open":
            await office.write(path, b"ours")
        case "truncate":
            await office.fs.setattr(await office.find(path), office.who, NewAttr(size=1), Target.PATH)


async def change(host, how):
    node = await host.find(b"f")
    match how:
        case "append":
            await host.write(b"f", b" new", "a")
        case "overwrite":
            await host.write(b"f", b"new", "r+")
        case "overwrite, old mtime":
            mtime_ns = node.attr.mtime_ns
            await host.write(b"f", b"new", "r+")
            await host.fs.setattr(node, host.who, NewAttr(mtime_ns=mtime_ns))
        case "replace" | "replace by a copy":
            await host.write(b"saved", b"new" if how == "replace" else b"old")
            await host.rename(b"saved", b"f")
        case "chmod":
            await host.fs.setattr(node, host.who, NewAttr(0o100600))
        case "touch":
            await host.fs.setattr(node, host.who, NewAttr(mtime_ns=NOW))
        case "link":
            await host.fs.link(node, host.fs.root, b"g", host.who)


@pytest.mark.parametrize("how", DESTRUCTIONS)
@pytest.mark.parametrize("theirs", ["append", "overwrite", "overwrite, old mtime", "replace"])
@scene()
async def test_a_change_is_kept_until_it_has_been_read(world, office, theirs, how):
    await change(world.main, theirs)
    assert await office.read(b"f") == b"old"
    for _ in range(3):
        with fails(errno.ESTALE):
            await destroy(office, how)
    assert (await office.read(b"f")).endswith(b"new")
    await destroy(office, how)


@pytest.mark.parametrize("how", DESTRUCTIONS)
@pytest.mark.parametrize("theirs", ["chmod", "touch", "link", "replace by a copy"])
@scene()
async def test_the_same_bytes_are_no_change(world, office, theirs, how):
    await change(world.main, theirs)
    await office.write(b"f", b"", "a")  # so the name is current, as after the kernel's retry
    await destroy(office, how)
    await office.write(b"f", b"again")


@pytest.mark.parametrize("writes_back", [False, True])
@pytest.mark.parametrize("has_pre_op", [False, True])
@pytest.mark.parametrize("ours", ["append", "overwrite", "replace", "chmod", "touch", "link"])
@scene()
async def test_this_hosts_changes_are_seen(world, office, ours, has_pre_op, writes_back):
    world.server.has_pre_op, office.fs.state.writes_back = has_pre_op, writes_back
    await change(office, ours)
    await world.sleep(2)
    await destroy(office, "open")
    await destroy(office, "remove")


@pytest.mark.parametrize("is_ours_first", [False, True])
@scene()
async def test_an_append_here_does_not_count_as_a_read(world, office, is_ours_first):
    for host in (office, world.main) if is_ours_first else (world.main, office):
        await change(host, "append")
    with fails(errno.ESTALE):
        await office.remove(b"f")


@pytest.mark.parametrize("theirs", ["append", "replace"])
@scene()
async def test_a_read_follows_a_rename_here(world, office, theirs):
    await change(world.main, theirs)
    await office.rename(b"f", b"f~")
    with fails(errno.ESTALE):
        await office.remove(b"f~")


@scene()
async def test_a_truncation_spares_the_file_that_had_the_name_before(world, office):
    await change(world.main, "link")
    await change(world.main, "replace")
    for _ in range(2):
        with fails(errno.ESTALE):
            await destroy(office, "truncate")
    assert world.server.files() == {b"f": b"new", b"g": b"old"}


@scene()
async def test_a_file_that_was_emptied_is_not_filled_again(world, office):
    await world.main.write(b"f", b"")
    with fails(errno.ESTALE):
        await office.write(b"f", await office.read(b"f"))


@scene()
async def test_a_read_counts_for_all_links(world, office):
    await change(office, "link")
    await change(world.main, "append")
    with fails(errno.ESTALE):
        await office.write(b"g", b"ours")
    await office.read(b"f")
    await office.write(b"g", b"ours")


@scene(has_stream=True)
async def test_the_reader_of_an_old_version_does_not_undo_a_later_read(world, office):
    async with office.open(b"f") as file:
        await change(world.main, "overwrite")
        await world.sleep(1)
        assert (await office.read(b"f"), await office.read_all(file)) == (b"new", b"old")
    await office.remove(b"f")


@pytest.mark.parametrize("how", DESTRUCTIONS)
@scene()
async def test_a_first_read_counts_for_the_name_that_was_opened(world, office, how):
    await change(office, "replace by a copy")
    await world.sleep(5)  # it is cached, but no program has read it
    await change(world.main, "link")
    await change(world.main, "replace")
    async with office.open(b"f") as file:
        await office.fs.names.ask(office.fs.root, b"f", office.who)  # as a listing in the background does
        with fails(errno.ESTALE):  # another program had looked the old file up, too
            await office.fs.open(file.node, office.who, READ)
        assert await office.read_all(file) == b"old"
    with fails(errno.ESTALE):
        await destroy(office, how)
    assert await office.read(b"f") == b"new"
    await destroy(office, how)


@scene()
async def test_a_first_read_does_not_count_for_a_name_that_was_replaced_here(world, office):
    await change(office, "replace by a copy")
    async with office.open(b"f") as file:
        await change(office, "replace")
        assert await office.read_all(file) == b"old"
    await office.remove(b"f")


@scene()
async def test_a_large_file_is_compared_by_its_mtime(world, office):
    await office.write(b"f", bytes(SMALL + 1))
    await office.read(b"f")
    await change(world.main, "overwrite")
    with fails(errno.ESTALE):
        await office.remove(b"f")
    await office.read(b"f")
    await change(world.main, "chmod")
    await office.remove(b"f")


@scene(max_age_s=10)
async def test_only_a_recent_read_costs_a_call(world, office):
    await change(world.main, "append")
    await world.sleep(10)
    await office.listdir(b"")
    office.link.calls.clear()
    await office.remove(b"f")
    assert office.link.calls == ["remove"]
    assert not office.fs.state.read_names


@scene(max_age_s=10)
async def test_a_call_that_has_waited_for_the_link_is_refused_twice(world, office):
    async def restore():
        await world.sleep(60)
        office.link.restore()

    await change(world.main, "replace")
    office.link.cut()
    world.spawn("restore", restore())
    for _ in range(2):
        with fails(errno.ESTALE):
            await office.remove(b"f")


@scene(writes_back=True)
async def test_the_journal_reports_a_conflict_instead(world, office):
    await change(world.main, "append")
    await office.remove(b"f")
    await world.sleep(3)
    assert world.server.files() == {b"f": b"old new"}
    assert office.journal.conflicts


@pytest.mark.parametrize(("call", "mode"), [("write", "r+"), ("setattr", "w")])
@scene()
async def test_a_change_whose_reply_is_lost_does_not_pass_for_another_hosts(world, office, call, mode):
    lose_reply(office, call)
    await office.write(b"f", b"new", mode)
    await office.remove(b"f")


@scene()
async def test_the_holder_of_a_lock_may_truncate_unread(world, office):
    await change(world.main, "append")
    async with office.open(b"f", "r+") as file:
        await office.lock(file)
        await destroy(office, "truncate")

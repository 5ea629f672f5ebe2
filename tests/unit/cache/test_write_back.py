# SPDX-License-Identifier: GPL-3.0-or-later
"""What the journal takes, and how it is delivered."""

from __future__ import annotations

import errno

import pytest

from ctdbpy.cache.core.model import READ, NewAttr, User
from tests.unit.cache.scene import fails, lose_reply, scene


async def save_by_rename(office):
    await office.write(b"g", b"new")
    await office.rename(b"g", b"f")


#: A change, the name that it is about, and the server's files afterwards.
CHANGES = {
    "create": (lambda office: office.write(b"g", b"new"), b"g", {b"f": b"old", b"g": b"new"}),
    "append": (lambda office: office.write(b"f", b"er", "a"), b"f", {b"f": b"older"}),
    "rewrite": (lambda office: office.write(b"f", b"new"), b"f", {b"f": b"new"}),
    "replace": (save_by_rename, b"f", {b"f": b"new"}),
    "rename": (lambda office: office.rename(b"f", b"g"), b"g", {b"g": b"old"}),
    "remove": (lambda office: office.remove(b"f"), b"f", {}),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize(
    "then",
    ["nothing", "crash", "main site appends", "office rewrites", "office removes", "crash, office rewrites"],
)
def test_a_delivery_can_be_interrupted_after_each_call(change, then):
    make, name, expected = CHANGES[change]

    @scene(writes_back=True)
    async def interrupt(world, office, calls):
        await office.go_offline()
        await make(office)
        office.link.after_call = lambda _name: len(office.link.calls) == calls and office.link.cut()
        office.link.restore()
        await world.sleep(12)
        office.link.after_call = lambda _name: None
        was_interrupted = bool(office.link.cut_s)
        wanted = dict(expected)
        if "crash" in then:
            office.crash()
        if then == "main site appends":
            await world.main.write(name, b"theirs", "a")
        elif "office rewrites" in then:
            await office.write(name, b"second")
            wanted[name] = b"second"
        elif then == "office removes" and wanted.pop(name, None):
            await office.remove(name)
        office.link.restore()
        await world.sleep(8)
        files = world.server.files()
        assert not office.journal.rows
        if then == "main site appends":
            assert set(files) <= {name, *wanted, *(copy for _path, copy in office.journal.conflicts)}
            assert all(each in b" ".join(files.values()) for each in [b"theirs", *wanted.values()])
        else:
            assert (files, office.journal.conflicts) == (wanted, [])
        if was_interrupted:
            counts.append(calls + 1)

    counts = [1]
    for calls in counts:
        interrupt(calls=calls)
    assert len(counts) > 3


@pytest.mark.parametrize("change", CHANGES)
@scene(writes_back=True)
async def test_the_main_sites_version_keeps_the_name(world, office, change):
    make, name, expected = CHANGES[change]
    await office.go_offline()
    await make(office)
    await world.main.write(name, b"theirs")
    office.link.restore()
    await world.sleep(8)
    [(_path, copy)] = office.journal.conflicts
    assert world.server.files().get(copy) == expected.get(name)
    assert await office.read(name) == b"theirs"


@scene(writes_back=True)
async def test_an_existing_file_is_written_through_or_later_in_place(world, office):
    inode = world.server.inodes[(await office.find(b"f")).handle]
    await office.write(b"f", b"1")
    assert inode.data == b"1"
    await office.go_offline()
    await office.write(b"f", b"2")
    office.link.restore()
    await world.sleep(5)
    assert inode.data == b"2"


@scene(writes_back=True)
async def test_a_crash_keeps_the_last_synced_version(world, office):
    await office.go_offline()
    file = await office.fs.create(office.fs.root, b"g", office.who, 0o100644, is_exclusive=False)
    await office.fs.write(file, 0, b"synced")
    await office.fs.fsync(file)
    await office.fs.write(file, 0, b"not yet synced")
    office.crash()
    assert await office.read(b"g") == b"synced"


@scene(writes_back=True)
async def test_with_a_full_disk_new_files_are_written_through(world, office):
    office.store.is_full = True
    await office.write(b"g", b"new")
    assert world.server.files()[b"g"] == b"new"


@scene(writes_back=True)
async def test_a_file_whose_directory_is_gone_stays_on_the_local_disk(world, office):
    await office.mkdir(b"d")
    await office.write(b"d/g", b"new")
    await world.main.remove(b"d")
    await world.sleep(5)
    assert office.journal.refused == [b"new"]


@scene(writes_back=True)
async def test_a_removed_draft_cannot_be_opened(world, office):
    await office.write(b"g", b"new")
    node = await office.find(b"g")
    await office.remove(b"g")
    await world.sleep(1)
    with fails(errno.ESTALE):
        await office.fs.open(node, office.who, READ)


@scene(writes_back=True)
async def test_a_reservation_whose_reply_is_lost_is_no_conflict(world, office):
    lose_reply(office, "create", for_s=10)
    await office.write(b"g", b"new", "x")
    await world.sleep(20)
    assert world.server.files() == {b"f": b"old", b"g": b"new"}


@scene(writes_back=True, max_age_s=0)
async def test_the_server_decides_what_only_root_may_do(world, office):
    office.who = User()
    await office.fs.setattr(office.fs.root, office.who, NewAttr(0o41777))
    await save_by_rename(office)
    assert world.server.files() == {b"f": b"new"}
    await office.remove(b"f")
    assert not world.server.files()
    await office.write(b"g", b"new")
    await office.fs.setattr(await office.find(b"g"), office.who, NewAttr(uid=7))
    assert (await world.main.find(b"g")).attr.uid == 7

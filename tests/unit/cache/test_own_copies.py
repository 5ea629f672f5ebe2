# SPDX-License-Identifier: GPL-3.0-or-later
"""What this host has written or renamed stays cached only with proof that it is the server's."""

from __future__ import annotations

import pytest

from ctdbpy.cache.core.model import NewAttr
from tests.unit.cache.scene import scene


@pytest.mark.parametrize("has_pre_op", [False, True])
@pytest.mark.parametrize("path", [b"f", b"new"])
@scene()
async def test_a_change_between_two_writes_is_seen(world, office, path, has_pre_op):
    world.server.has_pre_op = has_pre_op
    async with office.open(path, "w") as file:
        await office.fs.write(file, 0, b"draft")
        await office.fs.fsync(file)
        await world.main.write(path, b"final", "r+")
        await office.fs.write(file, 5, b" end")
    assert await office.read(path) == b"final end"
    office.crash()
    assert await office.read(path) == b"final end"


@scene()
async def test_with_proof_a_written_file_is_not_fetched(world, office):
    await office.write(b"g", b"new")
    await world.sleep(5)
    assert await office.read(b"g") == b"new"
    assert "read" not in office.link.calls


@scene(waits=False)
async def test_without_proof_a_saved_file_is_fetched_for_an_outage(world, office):
    world.server.has_pre_op = False
    await office.write(b"g", b"new")
    await office.rename(b"g", b"f")
    await world.sleep(5)
    await office.go_offline()
    assert await office.read(b"f") == b"new"


async def change_name_or_mode(office, how):
    node = await office.find(b"f")
    match how:
        case "rename":
            await office.rename(b"f", b"g")
        case "link":
            await office.fs.link(node, office.fs.root, b"g", office.who)
        case "chmod":
            await office.fs.setattr(node, office.who, NewAttr(0o100600))
    return b"f" if how == "chmod" else b"g"


async def write_and_set_the_mtime_back(main, path):
    mtime_ns = (await main.find(path)).attr.mtime_ns
    await main.write(path, b"new", "r+")
    await main.fs.setattr(await main.find(path), main.who, NewAttr(mtime_ns=mtime_ns))


@pytest.mark.parametrize("is_before", [False, True])
@pytest.mark.parametrize("how", ["rename", "link", "chmod"])
@scene()
async def test_a_new_ctime_of_this_host_hides_no_write_of_another(world, office, how, is_before):
    if is_before:
        await write_and_set_the_mtime_back(world.main, b"f")
    path = await change_name_or_mode(office, how)
    await world.sleep(1)
    if not is_before:
        await write_and_set_the_mtime_back(world.main, path)
    await world.sleep(30)
    assert await office.read(path) == b"new"


@pytest.mark.parametrize("how", ["rename", "link", "chmod"])
@scene()
async def test_a_file_stays_cached_with_a_new_name_or_mode(world, office, how):
    path = await change_name_or_mode(office, how)
    await world.sleep(31)
    assert await office.read(path) == b"old"
    assert "read" not in office.link.calls

# SPDX-License-Identifier: GPL-3.0-or-later
"""A call whose reply is lost takes effect once."""

from __future__ import annotations

import errno

import pytest

from tests.unit.cache.scene import fails, lose_reply, scene


@pytest.mark.parametrize("mode", ["x", "w"])
@scene()
async def test_a_create_succeeds(world, office, mode):
    lose_reply(office, "create")
    await office.write(b"g", b"new", mode)
    assert world.server.files()[b"g"] == b"new"


@scene()
async def test_mkdir_and_link_are_not_sent_again(world, office):
    lose_reply(office, "create")
    await office.mkdir(b"d")
    lose_reply(office, "link")
    await office.fs.link(await office.find(b"f"), office.fs.root, b"g", office.who)
    assert office.link.calls.count("create") == office.link.calls.count("link") == 1


@scene()
async def test_a_rename_does_not_move_the_next_file_of_that_name(world, office):
    lose_reply(office, "rename", lambda: world.main.write(b"f", b"next"))
    await office.rename(b"f", b"g")
    assert world.server.files() == {b"f": b"next", b"g": b"old"}


@scene()
async def test_a_truncation_fails_if_another_host_has_written_since(world, office):
    lose_reply(office, "setattr", lambda: world.main.write(b"f", b"theirs", "a"))
    with fails(errno.EIO):
        await office.write(b"f", b"ours")
    assert world.server.files() == {b"f": b"theirs"}


@scene()
async def test_a_rename_succeeds_if_its_first_call_is_carried_out_after_the_check(world, office):
    rename = office.link.rename

    async def delayed(*args):
        office.link.rename = overtaken
        raise ConnectionResetError(errno.ECONNRESET, "")

    async def overtaken(*args):
        world.server.rename(*args)
        return await rename(*args)

    office.link.rename = delayed
    await office.rename(b"f", b"g")
    assert world.server.files() == {b"g": b"old"}

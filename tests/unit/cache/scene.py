# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs a test that is a procedure, with one office and the main site."""

from __future__ import annotations

import inspect
from contextlib import contextmanager

import pytest

from tests.simulation.cache.world import Host, World


def scene(**options):
    """The test gets `world`, `office` and its parameters. The office has read "old" from the file "f"."""

    def decorate(test):
        async def play(world, parameters):
            await world.main.write(b"f", b"old")
            office = Host(world, **options)
            await world.sleep(1)
            await office.listdir(b"")
            await office.read(b"f")
            await world.sleep(1)
            office.link.calls.clear()
            await test(world, office, **parameters)

        def run(**parameters):
            world = World(is_verbose=True)
            world.complete(play(world, parameters))

        run.__signature__ = inspect.Signature(list(inspect.signature(test).parameters.values())[2:])
        return run

    return decorate


@contextmanager
def fails(code):
    with pytest.raises(OSError) as caught:
        yield
    assert caught.value.errno == code


def lose_reply(office, call, meanwhile=None, for_s=1):
    """Cut the link when the server has carried out the next such call."""

    async def interrupt():
        if meanwhile:
            await meanwhile()
        await office.world.sleep(for_s)
        office.link.restore()

    def after_call(name):
        if name == call:
            office.link.after_call = lambda name: None
            office.link.cut()
            office.world.spawn("interrupt", interrupt())

    office.link.after_call = after_call

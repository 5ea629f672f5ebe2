# SPDX-License-Identifier: GPL-3.0-or-later
"""Locking all chains of a file without blocking, as a freeze does."""

from __future__ import annotations

import errno

import pytest

from ctdbpy.store.lock_holders import find_holders
from ctdbpy.store.tdb import Tdb
from ctdbpy.store.workers.waiter_ipc import Op
from tests.unit.store.conftest import MUTEX


@pytest.fixture
def small(tmp_path):
    """So few chains that some keys meet all of them."""
    with Tdb.open(tmp_path / "small.tdb", hash_size=3, flags=MUTEX) as opened:
        yield opened


def test_it_and_the_lock_of_any_chain_exclude_each_other(small, start_waiter):
    holder = start_waiter(small)
    for key in (b"%d" % number for number in range(30)):
        assert small.chainlock_nonblock(key)
        assert holder.ask(Op.TRY_LOCKALL).errno == errno.EAGAIN
        small.chainunlock(key)
        assert holder.ask(Op.TRY_LOCKALL).errno == 0
        assert not small.chainlock_nonblock(key)
        assert not small.lockall_nonblock()
        holder.ask(Op.RELEASE)


def test_it_ends_with_its_holder(small, start_waiter):
    for _ in range(2):
        holder = start_waiter(small)
        assert holder.ask(Op.TRY_LOCKALL).errno == 0
        holder.kill()
    assert small.lockall_nonblock()


def test_the_flag_of_a_dead_holder_is_not_reported_as_exclusive(small, start_waiter):
    holder = start_waiter(small)
    assert holder.ask(Op.TRY_LOCKALL).errno == 0
    holder.kill()
    assert not find_holders(small, 0).is_exclusive

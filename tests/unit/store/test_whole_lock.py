# SPDX-License-Identifier: GPL-3.0-or-later
"""The quick lock on a whole file, against programs that use libtdb's own locks."""

from __future__ import annotations

import errno
import os
import platform
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from ctdbpy.store.chains import mutex_bytes
from ctdbpy.store.tdb import Tdb
from ctdbpy.store.whole_lock import WholeLock
from ctdbpy.store.workers.waiter_ipc import Op
from tests.unit.store.conftest import MUTEX

quick = pytest.mark.skipif(platform.machine() != "x86_64", reason="libtdb takes the lock on this processor")


@pytest.fixture
def small(tmp_path):
    """So few chains that some keys meet all of them."""
    with Tdb.open(tmp_path / "small.tdb", hash_size=3, flags=MUTEX) as opened:
        yield opened


@quick
def test_only_files_with_mutexes_have_it(tdb):
    assert (WholeLock.of(tdb) is not None) is (tdb.open_flags == MUTEX)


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


def test_it_takes_the_same_locks_of_the_kernel_as_libtdb(small, start_waiter):
    holder = start_waiter(small)

    def ranges(op):
        assert holder.ask(op).errno == 0
        texts = (path.read_text() for path in Path(f"/proc/{holder.child.pid}/fdinfo").iterdir())
        return sorted(line.split()[2:] for text in texts for line in text.splitlines() if "POSIX" in line)

    locked, released = ranges(Op.LOCKALL), ranges(Op.RELEASE)
    assert (ranges(Op.TRY_LOCKALL), ranges(Op.RELEASE)) == (locked, released)
    assert locked != released


def test_it_ends_with_its_holder(small, start_waiter):
    for _ in range(2):
        holder = start_waiter(small)
        assert holder.ask(Op.TRY_LOCKALL).errno == 0
        holder.kill()
    assert small.lockall_nonblock()


@quick
def test_a_half_written_transaction_is_left_to_libtdb(small):
    small.transaction_start()
    small.store(b"key", b"undone")
    small.transaction_commit()
    # As if the commit had not got to its last step, which makes the area with the old content invalid.
    start = mutex_bytes(small) or 0
    (area,) = struct.unpack("=I", os.pread(small.fileno(), 4, start + 44))
    os.pwrite(small.fileno(), struct.pack("=I", 0xF53BC0E7), start + area + 20)
    lock = WholeLock.of(small)
    assert lock is not None
    assert not lock.lockall_nonblock()
    assert small.fetch(b"key") is None
    assert lock.lockall_nonblock()
    lock.unlockall()


@quick
def test_no_change_is_half_done_while_it_is_held(small):
    code = f"""if True:
        import os
        from ctdbpy.store.tdb import Tdb
        tdb = Tdb.open({small.path!r}, flags={MUTEX}, open_flags=os.O_RDWR)
        for _ in range(50_000):
            tdb.chainlock(b"key")
            tdb.store(b"key", b"half")
            tdb.store(b"key", b"done")
            tdb.chainunlock(b"key")
    """
    lock, seen = WholeLock.of(small), set()
    assert lock is not None
    with subprocess.Popen([sys.executable, "-c", code]) as writer:
        while writer.poll() is None:
            if lock.lockall_nonblock():
                small.lockall_mark()
                seen.add(small.fetch(b"key"))
                small.lockall_unmark()
                lock.unlockall()
    assert writer.returncode == 0
    assert b"half" not in seen

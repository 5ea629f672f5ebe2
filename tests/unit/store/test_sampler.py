# SPDX-License-Identifier: GPL-3.0-or-later
"""The sampler finds the holder of a lock that another process waits for."""

from __future__ import annotations

import subprocess
import sys
from contextlib import contextmanager

import pytest

from ctdbpy.store.tdb import CLEAR_IF_FIRST, MUTEX_LOCKING
from ctdbpy.store.workers.sampler import LockSampler, SampledFile
from tests.unit.daemon.conftest import wait_until

LOCKER = """
import sys
from ctdbpy.store.tdb import Tdb
tdb = Tdb.open(sys.argv[1], hash_size=131, flags=int(sys.argv[2]))
tdb.lockall() if sys.argv[3] == "all" else tdb.chainlock(b"key")
print(flush=True)
input()
"""


@contextmanager
def locker(*arguments):
    argv = [sys.executable, "-c", LOCKER, *map(str, arguments)]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("scope", ["chain", "all"])
@pytest.mark.parametrize("flags", [0, CLEAR_IF_FIRST | MUTEX_LOCKING])
def test_a_lock_is_found_only_when_a_process_waits_for_it(tmp_path, flags, scope):
    file, sampler = SampledFile(1, str(tmp_path / "a.tdb"), 131, 0), LockSampler()
    with locker(file.path, flags, scope) as holder:
        holder.stdout.readline()
        assert sampler.sample(file) == sampler.sample(file) == []
        with locker(file.path, flags, "chain"):
            wait_until(lambda: sampler.sample(file), "the lock is found")
            (found,) = sampler.sample(file)
            assert found.thread_id == holder.pid and sampler.sample(file) == [found]

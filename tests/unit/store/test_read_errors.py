# SPDX-License-Identifier: GPL-3.0-or-later
"""Only an error that the content of a file causes counts as damage."""

from __future__ import annotations

import errno
import subprocess
import sys

import pytest

from ctdbpy.core.jobs import JobResult
from ctdbpy.core.records.expected_digest import ExpectedDigest

#: libtdb's check needs 64 bytes for each chain.
WITHOUT_MEMORY = """
import resource, sys
from ctdbpy.errors import StoreError
from ctdbpy.store.databases import DatabaseKind, open_database
from ctdbpy.store.workers.job_runner import JobRunner, status_of
from ctdbpy.store.workers.jobs import JobDatabase, SimpleTask, TaskKind

def attach():
    return open_database(sys.argv[1], "a.tdb", 0, DatabaseKind.PERSISTENT, hash_size=1000003)

tdb = attach()
limit = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize() + (16 << 20)
resource.setrlimit(resource.RLIMIT_AS, (limit, limit))
check = JobRunner(tdb, JobDatabase(tdb.path, 0, 1, False)).perform(SimpleTask(TaskKind.CHECK))
for step in (lambda: list(check), tdb.close, attach):
    try:
        step()
    except StoreError as error:
        print(status_of(error))
"""


def test_a_lack_of_memory_is_no_damage(tmp_path):
    output = subprocess.check_output([sys.executable, "-c", WITHOUT_MEMORY, tmp_path], text=True)
    assert output.split() == [str(errno.EIO)] * 2
    assert [each.name for each in tmp_path.iterdir()] == ["a.tdb.0"]


@pytest.mark.parametrize(
    ("status", "is_damaged"), [(errno.EBADMSG, True), (errno.EEXIST, True), (errno.EIO, False)]
)
def test_a_commit_that_fails_on_damage_does_not_hide_it(status, is_damaged):
    expected = ExpectedDigest(5)
    expected.end_write(expected.begin_write(), JobResult(status))
    assert expected.is_damaged(expected.version, 6) == is_damaged

# SPDX-License-Identifier: GPL-3.0-or-later
"""The proof that a mount stores data. tests/cluster/test_partial_failures.py has it on CephFS."""

from __future__ import annotations

import errno
import os
import threading
from types import SimpleNamespace

import pytest

from ctdbpy.daemon.helpers.storage_drivers.write_probes import DIRECTORY, WriteProbes
from ctdbpy.servers.storage.shared_directory import has_files

LIMIT_S = 60


@pytest.fixture
def mounts(tmp_path):
    return [SimpleNamespace(mount_point=str(tmp_path), device="0:50")]


def test_the_file_shrinks_after_a_proof_and_is_no_file_of_a_share(mounts, tmp_path):
    probes = WriteProbes()
    assert not probes.find_failing(mounts, LIMIT_S)
    (file,) = (tmp_path / DIRECTORY).iterdir()
    assert file.stat().st_size > 1
    assert not probes.find_failing(mounts, LIMIT_S, is_proof=False)
    assert file.stat().st_size == 1 and not has_files(str(tmp_path))


def test_a_write_that_hangs_is_no_proof_and_gets_no_second_one(mounts, tmp_path, monkeypatch):
    probes, resumed, syncs = WriteProbes(), threading.Event(), []
    monkeypatch.setattr(os, "fdatasync", lambda _file: syncs.append(resumed.wait(LIMIT_S)))
    for _ in range(3):
        assert probes.find_failing(mounts, 0) == {str(tmp_path)}
    resumed.set()
    assert probes._probes["0:50"].result(LIMIT_S) and len(syncs) == 1
    assert not probes.find_failing(mounts, LIMIT_S)


@pytest.mark.parametrize(("number", "fails"), [(errno.EIO, True), (errno.ENOSPC, True), (errno.EROFS, False)])
def test_only_an_error_of_the_storage_counts(mounts, monkeypatch, number, fails):
    def write(*_arguments):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(os, "pwrite", write)
    assert bool(WriteProbes().find_failing(mounts, LIMIT_S)) == fails


@pytest.mark.parametrize("is_link", [False, True])
def test_nothing_is_written_where_a_user_could_redirect_it(mounts, tmp_path, is_link):
    if is_link:
        (tmp_path / "other").mkdir(0o700)
        (tmp_path / DIRECTORY).symlink_to("other")
    else:
        (tmp_path / DIRECTORY).mkdir()
        (tmp_path / DIRECTORY).chmod(0o777)
    WriteProbes().find_failing(mounts, LIMIT_S)
    assert not list((tmp_path / DIRECTORY).iterdir())

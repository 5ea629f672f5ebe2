# SPDX-License-Identifier: GPL-3.0-or-later
"""The copy of the running program's package."""

from __future__ import annotations

import os
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import ctdbpy
import ctdbpy.host
from ctdbpy.errors import HostError
from ctdbpy.host.process.package_snapshot import PackageSnapshot


@pytest.fixture
def build(tmp_path: Path) -> Iterator[PackageSnapshot]:
    build = PackageSnapshot.create([tmp_path])
    yield build
    build.remove()


def test_modules_are_found_in_the_copy_until_it_is_removed(tmp_path: Path) -> None:
    installed = list(ctdbpy.__path__), list(ctdbpy.host.__path__)
    build = PackageSnapshot.create([tmp_path])
    assert ctdbpy.__path__ == [f"{build.root}/ctdbpy"]
    assert ctdbpy.host.__path__ == [f"{build.root}/ctdbpy/host"]
    build.remove()
    assert (ctdbpy.__path__, ctdbpy.host.__path__) == installed
    assert list(tmp_path.iterdir()) == []


def test_every_helper_can_be_imported_from_the_copy_alone(build: PackageSnapshot) -> None:
    modules = (
        "daemon.helpers.fencer.__main__",
        "daemon.helpers.fencer.disk",
        "daemon.helpers.guard.__main__",
        "daemon.helpers.storage_drivers.__main__",
        "daemon.helpers.address_helper",
        "daemon.helpers.lock_helper",
        "store.workers.fork_server",
        "config.parse_subprocess",
    )
    names = ", ".join(f"ctdbpy.{module}" for module in modules)
    program = (
        f"import {names}, sys; print({{m.__file__ for n, m in sys.modules.items() if n[:6] == 'ctdbpy'}})"
    )
    said = subprocess.run(
        [sys.executable, "-P", "-c", program],
        env={**os.environ, "PYTHONPATH": str(build.root)},
        stdout=subprocess.PIPE,
        check=True,
        text=True,
    ).stdout
    files = [Path(name) for name in sorted(eval(said))]
    assert len(files) > 20
    assert all(file.is_relative_to(build.root) for file in files), files


def test_only_our_user_can_read_the_copy(build: PackageSnapshot) -> None:
    assert stat.S_IMODE(build.root.stat().st_mode) == 0o700


def test_the_copy_of_a_killed_daemon_is_removed(tmp_path: Path) -> None:
    (tmp_path / "build-1" / "ctdbpy").mkdir(parents=True)
    (tmp_path / "other").mkdir()
    build = PackageSnapshot.create([tmp_path])
    assert {path.name for path in tmp_path.iterdir()} == {"other", f"build-{os.getpid()}"}
    build.remove()


def test_the_next_directory_is_used_if_one_is_unsuitable(tmp_path: Path) -> None:
    build = PackageSnapshot.create([tmp_path / "missing", tmp_path])
    assert build.root.parent == tmp_path
    build.remove()


def test_the_error_names_the_problem_of_each_directory(tmp_path: Path) -> None:
    installed = list(ctdbpy.__path__)
    with pytest.raises(HostError) as caught:
        PackageSnapshot.create([tmp_path / "missing", Path("/proc")])
    assert str(caught.value) == (
        f"cannot copy the package 'ctdbpy': '{tmp_path}/missing': No such file or directory; "
        "'/proc': No such file or directory"
    )
    assert ctdbpy.__path__ == installed


def test_a_full_disk_is_reported_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_args: object, **_options: object) -> None:
        raise OSError("No space left on device")

    monkeypatch.setattr("shutil.copyfile", fail)
    with pytest.raises(HostError, match=r"': No space left on device$"):
        PackageSnapshot.create([tmp_path])
    assert list(tmp_path.iterdir()) == []

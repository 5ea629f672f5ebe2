# SPDX-License-Identifier: GPL-3.0-or-later
"""The program as a process, and daemons that it can ask."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.unit.cli.warm import WarmPython
from tests.unit.daemon import conftest as daemons

Run = Callable[..., subprocess.CompletedProcess[str]]

make = daemons.make
daemon = daemons.daemon


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WarmPython]:
    with closing(WarmPython(tmp_path_factory.mktemp("python"))) as warm:
        yield warm


@pytest.fixture
def run(python: WarmPython, tmp_path: Path) -> Run:
    """Run ctdbctl. Without `socket`, it finds no daemon of a test."""

    def run(
        *arguments: str, socket: Path | None = None, cwd: Path | None = None, **environ: str
    ) -> subprocess.CompletedProcess[str]:
        where = {"CTDB_SOCKET": str(socket or tmp_path / "nothing")}
        environ = {**os.environ, "TZ": "UTC", **where, **environ}
        return python.run("ctdbpy.cli", arguments, environ, cwd, daemons.LIMIT_S)

    return run

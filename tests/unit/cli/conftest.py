# SPDX-License-Identifier: GPL-3.0-or-later
"""The program as a process, and daemons that it can ask."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.unit.daemon import conftest as daemons

Run = Callable[..., subprocess.CompletedProcess[str]]

make = daemons.make
daemon = daemons.daemon


@pytest.fixture
def run(tmp_path: Path) -> Run:
    """Run ctdbctl. Without `socket`, it finds no daemon of a test."""

    def run(
        *arguments: str, socket: Path | None = None, cwd: Path | None = None, **environ: str
    ) -> subprocess.CompletedProcess[str]:
        where = {"CTDB_SOCKET": str(socket or tmp_path / "nothing")}
        return subprocess.run(
            [sys.executable, "-P", "-m", "ctdbpy.cli", *arguments],
            cwd=cwd,
            env={**os.environ, "TZ": "UTC", **where, **environ},
            capture_output=True,
            text=True,
            timeout=daemons.LIMIT_S,
            check=False,
        )

    return run

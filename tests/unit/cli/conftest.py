# SPDX-License-Identifier: GPL-3.0-or-later
"""The program as a process, and daemons that it can ask."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests import privileges
from tests.unit.cli.warm import WarmPython
from tests.unit.daemon import conftest as daemons

Run = Callable[..., subprocess.CompletedProcess[str]]

make = daemons.make
daemon = daemons.daemon


@pytest.fixture(autouse=True)
def readable_firewall(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    """Checks of the host list its firewall. If this process is not allowed to, they get an empty one."""
    if privileges.obstacle("CAP_NET_ADMIN"):
        program = tmp_path_factory.mktemp("firewall") / "nft"
        program.write_text("#!/bin/sh\necho '{\"nftables\": []}'\n")
        program.chmod(0o755)
        monkeypatch.setenv("PATH", str(program.parent), prepend=os.pathsep)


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

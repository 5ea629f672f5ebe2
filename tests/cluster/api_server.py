# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's API server."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ctdbpy.lab import Lab

LIMIT_S = 90


@contextmanager
def login_link(socket: Path, *options: str) -> Iterator[str]:
    """What `ctdbctl page --here` prints. It runs beside the browser, as it would on a node with a screen."""
    argv = [sys.executable, "-m", "ctdbpy.cli", "--socket", str(socket), "--only", "link", "page", "--here"]
    with subprocess.Popen([*argv, *options], stdout=subprocess.PIPE, text=True) as program:
        try:
            yield program.stdout.readline().strip()
        finally:
            program.terminate()


def spawn_api(lab: Lab, host: str) -> None:
    program = [sys.executable, "-P", "-m", "ctdbpy.api.server", "--listen", lab.address(host)]
    lab.spawn(host, program, lab.path(host, "/var/log/ctdb/api.log"))


def unix(lab: Lab, host: str) -> str:
    return f"unix:{lab.path(host, '/run/ctdb/api.socket')}"

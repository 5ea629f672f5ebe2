# SPDX-License-Identifier: GPL-3.0-or-later
"""A stage for event scripts: the real script runs on it, with stub programs first in its PATH."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

from tests.tidy.tree import ROOT


class Stage:
    """A directory with its own /etc/ctdb, script state and stub programs."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.base = home / "etc"
        self.state = home / "state"
        self._tools = home / "bin"
        self._asked = home / "asked"
        for directory in (self.base, self.state, self._tools):
            directory.mkdir()
        (self.base / "functions").symlink_to(ROOT / "eventscripts" / "functions")

    def stub(self, name: str, body: str = "exit 0") -> None:
        """Create a program that records its call, and then runs `body` (sh)."""
        program = self._tools / name
        program.write_text(f'#!/bin/sh\necho "{name} $*" >>{self._asked}\n{body}\n', encoding="utf-8")
        program.chmod(0o755)

    def run(self, script: str, event: str, *arguments: str, **options: str) -> tuple[int, str]:
        """Run a script for an event with these options. Returns its exit status and output."""
        with self.start(script, event, *arguments, **options) as process:
            try:
                said = process.communicate(timeout=60)[0]
            finally:
                process.kill()
        return process.returncode, said

    def start(self, script: str, event: str, *arguments: str, **options: str) -> subprocess.Popen[str]:
        """The same, without waiting for its end."""
        lines = "".join(f"{name}={shlex.quote(value)}\n" for name, value in options.items())
        (self.base / "script.options").write_text(lines, encoding="utf-8")
        self._asked.unlink(missing_ok=True)
        return subprocess.Popen(
            [ROOT / "eventscripts" / f"{script}.script", event, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=self.environ,
        )

    @property
    def environ(self) -> dict[str, str]:
        """The variables that lead a script to this directory."""
        return {
            "PATH": f"{self._tools}:{os.environ['PATH']}",
            "CTDB_BASE": str(self.base),
            "CTDB_SCRIPT_VARDIR": str(self.state),
            "CTDB_SYS_ETCDIR": str(self.base),
            "CTDB_SOCKET": str(self.home / "ctdbd.socket"),
            "CTDBPY_PYTHON": sys.executable,
            "PYTHONPATH": str(ROOT),
        }

    def asked(self) -> list[str]:
        """The calls of stubs in the last run, in order."""
        return self._asked.read_text(encoding="utf-8").splitlines() if self._asked.exists() else []

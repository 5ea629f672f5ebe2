# SPDX-License-Identifier: GPL-3.0-or-later
"""Fixes of faults that campaigns have found, taken back one at a time: a named test must then fail.

A seed means something else after each change of the core, so it guards nothing for long. Each file in
`patches/` is a patch that brings one fault back. Its header names the test that has to notice.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.leftovers import MARK_VARIABLE

ROOT = Path(__file__).resolve().parents[2]
_COMPILED = (".pyx", ".pxd", ".h", ".hpp")
_TIMEOUT_S = 1200
#: In the output of a failure: the mutant uses a name that no longer exists, so the failure proves nothing.
STALE_NAME = re.compile(r"\b(Name|UnboundLocal|Attribute|Import|ModuleNotFound)Error(: \S|\().*")


@dataclass(frozen=True, slots=True)
class RevertedFix:
    """A patch file. Its header has a line `Caught-by: tests/...py::test_...`."""

    path: Path

    @property
    def name(self) -> str:
        return self.path.stem

    @property
    def test(self) -> str:
        (test,) = self._lines_after("Caught-by: ")
        return test

    def apply(self, tree: Path, *options: str) -> subprocess.CompletedProcess[str]:
        command = ["patch", "--strip=1", "--force", "--fuzz=0", "--no-backup-if-mismatch", *options]
        return _run([*command, "--input", str(self.path)], tree)

    def survives(self) -> str:
        """Run the test in a patched copy of the tree. Returns "" if it has caught the fault, or why not."""
        ran = self.run("pytest", "-q", "--exitfirst", "--long", self.test)
        if stale := STALE_NAME.search(ran.stdout):
            return f"the patch or its test is outdated: {stale[0]}\n{ran.stdout}"
        return (
            "" if ran.returncode == pytest.ExitCode.TESTS_FAILED else f"status {ran.returncode}\n{ran.stdout}"
        )

    def run(self, module: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a module in a patched copy of the tree. The status is 2 if there can be no such copy."""
        with tempfile.TemporaryDirectory(prefix="ctdbpy-mutant-") as directory:
            tree = Path(directory)
            _copy_tree(tree)
            if (applied := self.apply(tree)).returncode:
                return subprocess.CompletedProcess(module, 2, f"the patch does not apply:\n{applied.stdout}")
            if any(name.endswith(_COMPILED) for name in self._lines_after("+++ ")):
                built = _run([sys.executable, "setup.py", "-q", "build_ext", "--inplace"], tree)
                if built.returncode:
                    return subprocess.CompletedProcess(
                        module, 2, f"the tree does not compile:\n{built.stdout}"
                    )
            return _run([sys.executable, "-m", module, *arguments], tree)

    def _lines_after(self, prefix: str) -> list[str]:
        lines = self.path.read_text(encoding="utf-8").splitlines()
        return [line.removeprefix(prefix).strip() for line in lines if line.startswith(prefix)]


def _copy_tree(to: Path) -> None:
    """Copy with the files' times, so that only what a patch changes is compiled again."""
    for name in ("ctdbpy", "tests", "build"):
        if (ROOT / name).exists():
            shutil.copytree(ROOT / name, to / name, symlinks=True, ignore=shutil.ignore_patterns("deb"))
    for name in ("pyproject.toml", "setup.py", "README.md", "COPYING"):
        shutil.copy2(ROOT / name, to)


def _run(command: list[str], tree: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command,
        cwd=tree,
        # At its end pytest ends all processes with its mark, so this one needs a mark of its own.
        env={name: value for name, value in os.environ.items() if name != MARK_VARIABLE},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=_TIMEOUT_S,
        check=False,
    )


FIXES = tuple(RevertedFix(path) for path in sorted(Path(__file__).with_name("patches").glob("*.patch")))

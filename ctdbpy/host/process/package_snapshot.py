# SPDX-License-Identifier: GPL-3.0-or-later
"""A copy of the running program's own package, for the helpers that it starts later.

A package manager replaces the installed files while the daemon runs, and a helper of another release may
misunderstand the daemon. So the daemon copies the package when it starts. From then on `ctdbpy.__path__`
leads to the copy, for this process and for all helpers that it starts.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import ctdbpy
from ctdbpy.errors import HostError

_PREFIX: Final = "build-"
#: Separate programs, which neither the daemon nor its helpers import.
_EXCLUDED: Final = frozenset(
    {"admin", "agent", "alerts", "api", "backup", "cache", "cli", "client", "diagnosis", "lab", "maintenance"}
    | {"nas", "runtime", "servers", "services", "sim", "system"}
)
_VERSION: Final = re.compile(r'^__version__ = "(.+)"$', re.MULTILINE)
_SUFFIXES: Final = (".py", ".pyc", ".so")


class PackageSnapshot:
    """The copy of the package, below `root`."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._installed = Path(ctdbpy.__path__[0]).parent
        _import_from(root)

    @classmethod
    def create(cls, directories: Iterable[Path], *, is_whole: bool = False) -> PackageSnapshot:
        """Copy the package into the first directory that can hold it, and use the copy from now on.

        No other daemon may use these directories, because copies left there by killed daemons are removed.
        `is_whole` includes the parts that the daemon does not need.
        Raises HostError with the reason for each directory.
        """
        choices = list(dict.fromkeys(directories))
        for directory in choices:
            for stale in directory.glob(f"{_PREFIX}*"):
                shutil.rmtree(stale, ignore_errors=True)
        problems: list[str] = []
        for directory in choices:
            root = directory / f"{_PREFIX}{os.getpid()}"
            try:
                if os.statvfs(directory).f_flag & os.ST_NOEXEC:
                    problems.append(f"'{directory}' is mounted noexec")
                    continue
                root.mkdir(mode=0o700)
                # This preserves modification times, which Python compares with those in .pyc files.
                shutil.copytree(ctdbpy.__path__[0], root / "ctdbpy", ignore=None if is_whole else _not_needed)
            except OSError as error:
                shutil.rmtree(root, ignore_errors=True)
                # A shutil.Error has (source, target, reason) for each file that has failed.
                reason = error.args[0][0][2] if isinstance(error, shutil.Error) else error.strerror
                problems.append(f"'{directory}': {reason}")
            else:
                return cls(root)
        raise HostError(f"cannot copy the package 'ctdbpy': {'; '.join(problems)}")

    def remove(self) -> None:
        """Remove the copy. Helpers that are started later run the installed package."""
        _import_from(self._installed)
        shutil.rmtree(self.root, ignore_errors=True)


def find_release(directories: Iterable[Path], pid: int) -> str:
    """The release in the copy that the daemon with this pid has made; "" if there is none to read."""
    for directory in directories:
        with suppress(OSError, ValueError):
            if found := _VERSION.search((directory / f"{_PREFIX}{pid}/ctdbpy/__init__.py").read_text()):
                return found[1]
    return ""


def _import_from(root: Path) -> None:
    """From now on, import all modules of the package from below this directory."""
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] == "ctdbpy" and hasattr(module, "__path__"):
            module.__path__ = [str(root.joinpath(*name.split(".")))]


def _not_needed(directory: str, names: list[str]) -> set[str]:
    """Return the entries of a directory that no helper imports."""
    others = {name for name in names if not name.endswith(_SUFFIXES) and not Path(directory, name).is_dir()}
    return others | _EXCLUDED if directory == ctdbpy.__path__[0] else others

# SPDX-License-Identifier: GPL-3.0-or-later
"""The release of this host's Samba, and where it has its files. Functions raise ServiceError."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.runtime import commands
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile

_TIMEOUT_S: Final = 20
#: The output of `smbd -b`, with the time at which that smbd was installed.
_STORED: Final = StateFile("samba/build", tuple[int, str])
#: The same for its release.
_VERSION: Final = StateFile("samba/version", tuple[int, list[int]])
#: The outputs that this process knows, by the path of smbd.
_builds: dict[str, str] = {}


def main_file() -> Path:
    """The real path of smb.conf."""
    return Path(build_option("CONFIGFILE") or "/etc/samba/smb.conf").resolve()


def build_option(name: str) -> str:
    """A path that is compiled into smbd, or ""."""
    found = re.search(rf"{name}: (.+)", _describe_build(shutil.which("smbd") or "smbd"))
    return found[1] if found else ""


def missing_modules(modules: Iterable[str]) -> list[str]:
    """Those of these `vfs objects` that smbd could not load. Source: Samba's `vfs_init_custom`."""
    directory = build_option("MODULESDIR")
    if not directory:
        return []
    built_in = _describe_build(shutil.which("smbd") or "smbd").partition("Builtin modules:")[2].split()
    missing = set()
    for module in modules:
        name = module.partition(":")[0]
        if "%" in name or f"vfs_{name}" in built_in:
            continue
        file = Path(name) if name.startswith("/") else Path(directory, "vfs", f"{name}.so")
        if not file.is_file():
            missing.add(name)
    return sorted(missing)


def recall(node: Node) -> None:
    """Learn these paths from an earlier process of this node. To start smbd for them delays each command."""
    smbd = shutil.which("smbd")
    if smbd is None:
        return
    installed_ns = Path(smbd).stat().st_ctime_ns
    stored = _STORED.read(node)
    if stored is not None and stored[0] == installed_ns:
        _builds[smbd] = stored[1]
    else:
        _STORED.try_write(node, (installed_ns, _describe_build(smbd)))


def version() -> tuple[int, ...]:
    """The first two numbers of the release; none if smbd does not name them."""
    found = re.search(r"(\d+)\.(\d+)", commands.run(["smbd", "--version"], timeout_s=_TIMEOUT_S).output)
    return tuple(map(int, found.groups())) if found else ()


def recall_version(node: Node) -> tuple[int, ...]:
    """Like `version`, for health checks: it starts smbd only once after each installation.

    Raises CheckError.
    """
    smbd = shutil.which("smbd")
    if smbd is None:
        return ()
    installed_ns = Path(smbd).stat().st_ctime_ns
    stored = _VERSION.read(node)
    if stored is None or stored[0] != installed_ns:
        try:
            stored = (installed_ns, list(version()))
        except ServiceError as error:
            raise CheckError(str(error)) from None
        _VERSION.try_write(node, stored)
    return tuple(stored[1])


def _describe_build(smbd: str) -> str:
    if smbd not in _builds:
        _builds[smbd] = commands.run([smbd, "-b"], timeout_s=_TIMEOUT_S, title="smbd -b").output
    return _builds[smbd]

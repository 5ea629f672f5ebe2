# SPDX-License-Identifier: GPL-3.0-or-later
"""Prepares the disk of a new host: its image's /etc with the host's own names, and empty parts of /var."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from ctdbpy.errors import LabError
from ctdbpy.lab.namespaces.state_dirs import PERSISTENT_DIRS, TOOLS, VOLATILE_DIRS, StateDir

_DIRECTORIES = (
    "var/lib/ctdb/volatile",
    "var/lib/ctdb/persistent",
    "var/lib/ctdb/state",
    "var/lib/ctdb/scripts",
    "var/lib/samba/private",
    "var/log/ctdb",
    "var/log/samba",
)
# Not copied, because the machine may have a cluster of its own. `lab.services` writes these files for hosts.
_NOT_COPIED = (
    "etc/ctdb/ctdb.conf",
    "etc/ctdb/ctdb.tunables",
    "etc/ctdb/nodes",
    "etc/ctdb/public_addresses",
    "etc/samba/smb.conf",
)


def prepare(state_dir: StateDir, host: str, addresses: Mapping[str, str], image: Path) -> None:
    """Create the disk of `host`. `addresses`: the content of its /etc/hosts, as name to address."""
    disk = state_dir.disk(host)
    for part in PERSISTENT_DIRS + VOLATILE_DIRS:
        (disk / part[1:]).mkdir(parents=True, exist_ok=True)
    state_dir.new_root(host).mkdir()
    _copy_etc(image / "etc", disk / "etc")
    for name in _NOT_COPIED:
        (disk / name).unlink(missing_ok=True)
    # The machine's cluster file would win over those files, and it may name real disks and watchdogs.
    _remove(disk / "etc/ctdbpy")
    for name in _DIRECTORIES:
        (disk / name).mkdir(parents=True, exist_ok=True)
    (disk / "var/lib/samba/private").chmod(0o700)
    (disk / "etc/hostname").write_text(f"{host}\n", encoding="ascii")
    table = [
        "127.0.0.1 localhost",
        "::1 localhost",
        *(f"{address} {name}" for name, address in addresses.items()),
    ]
    (disk / "etc/hosts").write_text("\n".join(table) + "\n", encoding="ascii")
    if image == Path("/"):
        _install_tool(disk / TOOLS[1:] / "ctdbctl", "ctdbpy.cli")
    # A host reaches no name server. With the machine's settings, each look-up would wait for a timeout.
    _replace(disk / "etc/resolv.conf", "")
    _replace(disk / "etc/nsswitch.conf", _nsswitch_without_dns(disk / "etc/nsswitch.conf"))


def _remove(directory: Path) -> None:
    if directory.is_symlink():
        directory.unlink()
    elif directory.exists():
        shutil.rmtree(directory)


def _install_tool(path: Path, module: str) -> None:
    """Install a program of this source tree under its own name, as a package would install it."""
    root = Path(__file__).resolve().parents[3]
    path.parent.mkdir(parents=True, exist_ok=True)
    words = shlex.join([f"PYTHONPATH={root}", sys.executable, "-m", module])
    path.write_text(f'#!/bin/sh\nexec env {words} "$@"\n', encoding="utf-8")
    path.chmod(0o755)


def _copy_etc(source: Path, target: Path) -> None:
    # cp keeps owners, modes and links. shutil.copytree would lose the group of /etc/shadow.
    copy = subprocess.run(
        ["cp", "-a", f"{source}/.", str(target)], capture_output=True, text=True, timeout=60, check=False
    )
    if copy.returncode != 0:
        raise LabError(f"cannot copy '{source}' to '{target}': {copy.stderr.strip()}")
    shutil.rmtree(target / "systemd" / "system", ignore_errors=True)


def _replace(path: Path, text: str) -> None:
    path.unlink(missing_ok=True)  # It may be a link into /run.
    path.write_text(text, encoding="ascii")


def _nsswitch_without_dns(path: Path) -> str:
    try:
        lines = path.read_text(encoding="ascii", errors="replace").splitlines()
    except FileNotFoundError:
        lines = []
    kept = [line for line in lines if not line.startswith("hosts:")]
    return "\n".join([*kept, "hosts: files"]) + "\n"

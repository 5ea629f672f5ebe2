# SPDX-License-Identifier: GPL-3.0-or-later
"""smbclients that put, get and delete small files."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.side import ANSWER_LIMIT_S
from ctdbpy.errors import LabError
from ctdbpy.lab import Lab

#: smbclients for each node, and their files. `--seconds` does not change their runs.
SMBCLIENTS = 2
SMALL_FILES = 300
SMALL_FILE_BYTES = 4096


def copy_small_files(lab: Lab, folders: Sequence[tuple[str, str]], login: str) -> int:
    """Run one smbclient for each address and new folder, side by side. Returns the number of files."""
    client, source = lab.clients[0], "/tmp/small"
    lab.path(client, source).write_bytes(b"x" * SMALL_FILE_BYTES)
    runs = []
    for number, (address, folder) in enumerate(folders):
        log = lab.path(client, f"/tmp/smbclient{number}.log")
        log.unlink(missing_ok=True)
        argv = ["smbclient", f"//{address}/share", "-U", login, "-c", _commands(folder, source)]
        runs.append((lab.spawn(client, argv, log), log))
    for run, log in runs:
        status = run.wait(timeout_s=ANSWER_LIMIT_S)
        check_smbclient(status, log.read_text(encoding="utf-8", errors="replace"))
    return len(runs) * SMALL_FILES


def _commands(folder: str, source: str) -> str:
    puts = [f"put {source} {number}" for number in range(SMALL_FILES)]
    gets = [f"get {number} /dev/null" for number in range(SMALL_FILES)]
    return ";".join([f"mkdir {folder}", f"cd {folder}", *puts, *gets, "del *", "cd /", f"rmdir {folder}"])


def check_smbclient(status: int, text: str) -> None:
    """Raise LabError if a command of smbclient has failed. Its exit status only covers the last one."""
    errors = [line for line in text.splitlines() if "NT_STATUS_" in line]
    if status or errors:
        raise LabError(f"cannot use a run of smbclient: {errors[0] if errors else text[-2000:]}")

# SPDX-License-Identifier: GPL-3.0-or-later
"""Shows where the processes of a group wait in the kernel.

    python -m ctdbpy.host.process.stacks GROUP...

prints each process of the group, and processes that these have started outside of it. Each has the kernel
function in which it waits, and its stack if the kernel shows it. This is a separate program because reading
files in /proc may hang, like the processes themselves.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

PROCESSES_MAX: Final = 50


@dataclass(frozen=True, slots=True)
class _Process:
    pid: int
    name: str
    state: str
    parent: int
    group: int


def main() -> int:
    """Print what is known about the groups named on the command line."""
    for group in sys.argv[1:]:
        sys.stdout.write("".join(f"{line}\n" for line in describe_group(int(group))))
    return 0


def describe_group(group: int) -> Iterator[str]:
    """Yield a line for each process, indented by its depth in the group's tree, and then its stack."""
    by_pid = {process.pid: process for process in _processes()}
    members = [process for process in by_pid.values() if process.group == group]
    inside = {process.pid for process in members}
    roots = [process for process in members if process.parent not in inside]
    shown = 0
    stack = [(0, process) for process in reversed(roots)]
    while stack and shown < PROCESSES_MAX:
        depth, process = stack.pop()
        shown += 1
        yield from _describe(depth, process)
        children = [each for each in by_pid.values() if each.parent == process.pid]
        stack += [(depth + 1, each) for each in reversed(children)]


def _describe(depth: int, process: _Process) -> Iterator[str]:
    indent = "  " * depth
    wchan = _read(process.pid, "wchan")
    where = f", waits in {wchan}" if wchan not in ("", "0") else ""
    yield f"{indent}process {process.pid} ({process.name}), state {process.state}{where}"
    for line in _read(process.pid, "stack").splitlines():
        yield f"{indent}    {line}"


def _processes() -> Iterator[_Process]:
    for directory in Path("/proc").iterdir():
        if directory.name.isdecimal():
            head, _, tail = _read(int(directory.name), "stat").rpartition(")")
            fields = tail.split()
            if len(fields) > 2:
                name = head.partition("(")[2]
                yield _Process(int(directory.name), name, fields[0], int(fields[1]), int(fields[2]))


def _read(pid: int, file: str) -> str:
    """Read a file of /proc. Returns "" if the process is gone, or if the kernel does not allow it."""
    try:
        return Path(f"/proc/{pid}/{file}").read_text(errors="replace").strip()
    except OSError:
        return ""


if __name__ == "__main__":
    raise SystemExit(main())

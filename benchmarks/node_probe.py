# SPDX-License-Identifier: GPL-3.0-or-later
"""`node_probe.py SECONDS`: runs on a node of a lab, and prints as JSON what its processes use meanwhile.

The kernel adds the CPU time of an ended process to its parent, and that of an orphan to the node's init. So
the sum over all processes includes the short-lived ones.
"""

from __future__ import annotations

import ctypes
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

SERVERS = ("smbd", "samba-", "rpcd_", "ganesha.nfsd", "rpcbind", "rpc.statd", "tgtd", "dbus-daemon", "sshd")
#: The first health checks after a change do more than later ones.
SETTLE_S = 20
SAMPLE_INTERVAL_S = 2
_IN_OPEN = 0x20
_INOTIFY_EVENT_BYTES = 16


@dataclass(frozen=True, slots=True)
class Process:
    """is_lab: it stands for systemd, so only its ended children count."""

    title: str
    is_server: bool
    is_lab: bool
    own_s: float
    children_s: float
    pss_mb: float


def read_process(directory: Path) -> Process:
    """Raises OSError if the process has ended."""
    name, _, rest = (directory / "stat").read_text().partition("(")[2].rpartition(")")
    user, system, children_user, children_system = map(int, rest.split()[11:15])
    line = (directory / "cmdline").read_text().replace("\0", " ").strip()
    pss = re.search(r"Pss:\s+(\d+)", (directory / "smaps_rollup").read_text())
    is_lab = directory.name == "1" or "/etc/lab/unit.py" in line
    tick_s = 1 / os.sysconf("SC_CLK_TCK")
    return Process(
        title=f"{name}: {line[-60:]}",
        is_server=(directory / "exe").readlink().name.startswith(SERVERS),
        is_lab=is_lab,
        own_s=0 if is_lab else (user + system) * tick_s,
        children_s=(children_user + children_system) * tick_s,
        pss_mb=int(pss[1]) / 1024 if pss and not is_lab else 0,
    )


def read_processes() -> dict[int, Process]:
    processes = {}
    for directory in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            processes[int(directory.name)] = read_process(directory)
    del processes[os.getpid()]
    return processes


@contextmanager
def python_starts() -> Iterator[list[float]]:
    """Yield a list that gets the time of each start of the interpreter on this node, whatever its options.

    The node gets a copy of the program in its place, and inotify reports when the kernel opens that.
    """
    program, copy = os.path.realpath(sys.executable), "/var/local/counted-python"
    shutil.copy(program, copy)
    libc = ctypes.CDLL(None)
    inotify = libc.inotify_init1(os.O_CLOEXEC)
    libc.inotify_add_watch(inotify, copy.encode(), _IN_OPEN)
    starts: list[float] = []

    def count() -> None:
        while os.read(inotify, _INOTIFY_EVENT_BYTES):
            starts.append(time.monotonic())

    threading.Thread(target=count, daemon=True).start()
    subprocess.run(["mount", "--bind", copy, program], check=True)
    try:
        subprocess.run([sys.executable, "-IS", "-c", "import time; time.sleep(1)"], check=True)
        if not starts:
            sys.exit("cannot count the starts of Python: inotify has not reported one")
        yield starts
    finally:
        subprocess.run(["umount", "--lazy", program], check=True)


def cpu_s(processes: dict[int, Process], *, of_servers: bool) -> float:
    return sum(each.own_s + each.children_s for each in processes.values() if each.is_server == of_servers)


def database_mb(processes: dict[int, Process]) -> float:
    """The part of the PSS that is mapped TDB files, mostly their mutexes. All users of a file share it."""
    total_kb = 0
    for pid, process in processes.items():
        if not process.is_server:
            with suppress(OSError):
                mappings = Path(f"/proc/{pid}/smaps").read_text()
                total_kb += sum(map(int, re.findall(r"(?s)\.tdb\.\d+\n.*?\nPss:\s+(\d+)", mappings)))
    return total_kb / 1024


def last_pid() -> int:
    return int(Path("/proc/loadavg").read_text().split()[-1])


def describe(first: dict[int, Process], last: dict[int, Process], took_s: float) -> Iterator[str]:
    for pid in sorted(first.keys() & last.keys()):
        before, after = first[pid], last[pid]
        if not after.is_server:
            own = (after.own_s - before.own_s) / took_s
            children = (after.children_s - before.children_s) / took_s
            yield f"  {after.pss_mb:5.1f} MB {own:7.2%} {children:7.2%}  {after.title}"


def main() -> None:
    if not Path("/etc/lab").is_dir():
        sys.exit("this runs only on a node of a lab; see './dev bench node --help'")
    seconds = int(sys.argv[1])
    with python_starts() as starts:
        time.sleep(SETTLE_S)
        began_s, first_pid, samples = time.monotonic(), last_pid(), [read_processes()]
        while (left_s := began_s + seconds - time.monotonic()) > 0:
            time.sleep(min(left_s, SAMPLE_INTERVAL_S))
            samples.append(read_processes())
        took_s, forks = time.monotonic() - began_s, last_pid() - first_pid
        pythons = sum(each >= began_s for each in starts)
    first, last = samples[0], samples[-1]
    counted = [
        [each for each in sample.values() if not (each.is_server or each.is_lab)] for sample in samples
    ]
    figures = {
        "% of a core": 100 * (cpu_s(last, of_servers=False) - cpu_s(first, of_servers=False)) / took_s,
        "PSS MB": statistics.mean(sum(each.pss_mb for each in sample) for sample in counted),
        "of it TDB": database_mb(last),
        "processes": statistics.median(map(len, counted)),
        "Pythons/min": 60 * pythons / took_s,
        "forks/min": 60 * forks / took_s,
        "servers' %": 100 * (cpu_s(last, of_servers=True) - cpu_s(first, of_servers=True)) / took_s,
    }
    print(json.dumps({"figures": figures, "processes": list(describe(first, last, took_s))}))


if __name__ == "__main__":
    main()

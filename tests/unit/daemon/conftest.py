# SPDX-License-Identifier: GPL-3.0-or-later
"""The real daemon as a process, with its own files and its own loopback addresses."""

from __future__ import annotations

import copy
import itertools
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import pytest

from ctdbpy.client.connection import Connection
from ctdbpy.errors import ClientError
from ctdbpy.lab.services import PATIENT
from ctdbpy.waiting import attempts
from ctdbpy.wire.constants import RunState
from ctdbpy.wire.controls import Control

#: Far longer than any step here takes on a loaded machine.
LIMIT_S = 30.0
#: With these, a busy machine causes no failover.
PATIENT_TUNABLES = "".join(f"{name}={value}\n" for name, value in PATIENT.items())
#: The same, to follow the address of a node in a cluster file. With that file, `ctdb.tunables` is not read.
PATIENT_NODE = f", tunables: {PATIENT}"

_numbers = itertools.count()


def own_network() -> tuple[str, int]:
    """First three numbers of loopback addresses, and a port, that no other test uses at this time."""
    net = f"127.{os.getpid() % 250 + 1}.{next(_numbers) % 250 + 1}"
    with socket.socket() as probe:
        probe.bind((f"{net}.1", 0))
        return net, int(probe.getsockname()[1])


def wait_until(claim: Callable[[], object], what: str, limit_s: float = LIMIT_S) -> None:
    """Check again and again until this is true. Only for the state of other processes."""
    assert any(claim() for _ in attempts(0.01, limit_s)), f"{what}: not within {limit_s:g} s"


#: The module that Python runs.
PROGRAM = ("-m", "ctdbpy.daemon")


class Daemon:
    """One `ctdbpyd`: its files below `base`, its process once started, and its log."""

    def __init__(self, base: Path, addresses: Sequence[str], pnn: int, port: int, conf: str = "") -> None:
        self.base = base
        self.socket = base / "run" / "ctdbd.socket"
        self.pidfile = base / "run" / "ctdbd.pid"
        self.log_path = base / "log"
        self.pnn = pnn
        self.port = port
        self.process: subprocess.Popen[bytes] | None = None
        base.mkdir()
        (base / "nodes").write_text("".join(f"{address}\n" for address in addresses))
        (base / "ctdb.conf").write_text(
            f"[logging]\nlocation = file:{self.log_path}\nlog level = DEBUG\n"
            f"[cluster]\nport = {port}\nnode address = {addresses[pnn]}\n{conf}"
        )

    def twin(self) -> Daemon:
        """Another daemon on the same files."""
        twin = copy.copy(self)
        twin.process = None
        return twin

    def start(self, *, program: Sequence[str] = PROGRAM, **environ: str) -> Daemon:
        """Start the process and wait until it serves."""
        self.spawn(program=program, **environ)
        self.wait_serving()
        return self

    def spawn(self, *, program: Sequence[str] = PROGRAM, **environ: str) -> subprocess.Popen[bytes]:
        """Start the process."""
        self.process = subprocess.Popen(
            [sys.executable, *program],
            env={**os.environ, "CTDB_TEST_MODE": "1", "CTDB_BASE": str(self.base), **environ},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
        )
        return self.process

    def wait_serving(self) -> None:
        """Wait until clients may attach, that is, until the first recovery is over."""
        wait_until(self._serves, f"node {self.pnn} serves")

    def _serves(self) -> bool:
        assert self.process is not None
        assert self.process.poll() is None, self.end_of_log()
        try:
            with self.connect() as connection:
                return connection.control(Control.GET_RECMODE).status == 0
        except ClientError:
            return False

    @property
    def pid(self) -> int:
        """The id of its process."""
        assert self.process is not None
        return self.process.pid

    def connect(self, timeout_s: float = LIMIT_S) -> Connection:
        """Connect a client to it."""
        return Connection(self.socket, timeout_s=timeout_s)

    def raw(self) -> socket.socket:
        """Open a connection for any bytes."""
        connection = socket.socket(socket.AF_UNIX)
        # Connect first, and set the time limit then: with a limit, Python fails at a full backlog instead of
        # waiting.
        connection.connect(str(self.socket))
        connection.settimeout(LIMIT_S)
        return connection

    def children(self, module: str = "") -> list[int]:
        """Pids of its child processes, or of those that run one module."""
        children = Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split()
        return [int(pid) for pid in children if module in command_of(int(pid))]

    def forked(self, kind: str = "") -> list[int]:
        """Pids of the fork server's living children, or only of each "worker" or "waiter"."""
        found = []
        for server in self.children("ctdbpy.store.workers.fork_server"):
            with suppress(OSError):
                for pid in Path(f"/proc/{server}/task/{server}/children").read_text().split():
                    with suppress(OSError):
                        if f"ctdbpy-{kind}" in Path(f"/proc/{pid}/comm").read_text() and is_alive(int(pid)):
                            found.append(int(pid))
        return found

    def log(self) -> str:
        """All its log lines."""
        return self.log_path.read_text()

    def end_of_log(self) -> str:
        """The end of its log, to show when a claim does not hold."""
        return self.log()[-4000:] if self.log_path.exists() else "(nothing was logged)"

    def wait_log(self, pattern: str, limit_s: float = LIMIT_S) -> re.Match[str]:
        """Wait until a log line matches."""
        found: list[re.Match[str]] = []

        def look() -> bool:
            match = re.search(pattern, self.log()) if self.log_path.exists() else None
            if match is not None:
                found.append(match)
            return match is not None

        wait_until(look, f"'{pattern}' in the log", limit_s)
        return found[0]

    def end(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Send a signal. Returns the exit status."""
        assert self.process is not None
        self.process.send_signal(number)
        return self.wait()

    def wait(self) -> int:
        """Wait until it has ended. Returns the exit status."""
        assert self.process is not None
        status = self.process.wait(LIMIT_S)
        if self.process.stderr is not None:
            self.process.stderr.close()
        return status

    def refusal(self) -> tuple[int, str]:
        """Exit status and error text of a start that must fail."""
        process = self.spawn()
        _, errors = process.communicate(timeout=LIMIT_S)
        return process.returncode, errors.decode()


def command_of(pid: int) -> str:
    """A process's command line, empty once the process is gone."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").decode()
    except OSError:
        return ""


def is_alive(pid: int) -> bool:
    """Whether a process still runs. A zombie does not."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def private_bytes(pid: int) -> int:
    """A process's own memory, without the pages of database files."""
    match = re.search(r"RssAnon:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    assert match is not None
    return int(match[1]) << 10


def cpu_s(pid: int) -> float:
    """Processor time a process has used."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def cpu_wait_s(pid: int) -> float:
    """How long a thread has waited for a CPU. The kernel adds a wait when it ends."""
    figures = Path(f"/proc/{pid}/schedstat")
    return int(figures.read_text().split()[1]) / 1e9 if figures.exists() else 0.0


def wait_for_idle_workers(daemon: Daemon) -> None:
    """Wait until its workers have done nothing for a while."""
    used: list[float] = []

    def is_still() -> bool:
        used.append(sum(cpu_s(pid) for pid in daemon.forked("worker")))
        return len(used) > 30 and used[-1] == used[-30]

    wait_until(is_still, "the workers are idle")


Cluster = Callable[..., list[Daemon]]


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Cluster]:
    """Make daemons of one cluster, not started yet: make(2, conf="…")."""
    made: list[Daemon] = []

    def build(nodes: int = 1, conf: str = "") -> list[Daemon]:
        net, port = own_network()
        addresses = [f"{net}.{number + 1}" for number in range(nodes)]
        daemons = [Daemon(tmp_path / f"n{pnn}", addresses, pnn, port, conf) for pnn in range(nodes)]
        if nodes > 1:
            for daemon in daemons:
                (daemon.base / "ctdb.tunables").write_text(PATIENT_TUNABLES)
        made.extend(daemons)
        return daemons

    yield build
    for daemon in made:
        if daemon.process is not None:
            daemon.process.kill()
            daemon.wait()


@pytest.fixture
def daemon(make: Cluster) -> Daemon:
    """One node's daemon, which has run its `startup` event."""
    daemon = make()[0].start()
    with daemon.connect() as connection:
        wait_until(lambda: connection.ask(Control.GET_RUNSTATE) == RunState.RUNNING, "the node runs")
    return daemon

# SPDX-License-Identifier: GPL-3.0-or-later
"""Three daemons on loopback, in test mode: all their files are in a temporary directory."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, Self

import psutil
import yaml

import ctdbpy
from ctdbpy.admin.configuration.cluster_keys import generate_key
from ctdbpy.admin.demo import supervisor
from ctdbpy.admin.demo.result import CLIENT_TIMEOUT_S
from ctdbpy.client.connection import Connection
from ctdbpy.config import key_file
from ctdbpy.config.paths import Paths
from ctdbpy.errors import HostError
from ctdbpy.wire.cluster_keys import keys_text

NODES: Final = (0, 1, 2)
SCRIPT: Final = "50.demo"
_SCRIPT_TEXT: Final = """\
#!/bin/sh
if [ "$1" = monitor ] && [ -e "$CTDB_BASE/broken" ]; then
    echo "the demo's service is broken"
    exit 1
fi
"""
#: The path of a Unix socket has at most 107 bytes, and the demo adds about 45 to this.
_PARENT_BYTES_MAX: Final = 60
_SUPERVISOR_TIMEOUT_S: Final = 120.0
_LOG_TAIL_LINES: Final = 10


class LoopbackCluster:
    """As a context manager, the nodes are configured inside the block, and gone after it.

    Methods raise `HostError`.
    """

    directory: Path
    #: SIGTERM to this process ends a cluster that was kept.
    supervisor_pid: int

    def __init__(self) -> None:
        self._daemons: dict[int, psutil.Process] = {}
        self._is_kept = False

    def __enter__(self) -> Self:
        with ExitStack() as cleanup:
            try:
                self._start_supervisor(cleanup)
                # The nodes have other addresses. While this socket is bound, no other demo gets the port.
                reservation = cleanup.enter_context(socket.socket())
                reservation.bind(("127.0.0.1", 0))
                self._configure(reservation.getsockname()[1])
            except OSError as error:
                raise HostError(f"cannot set the demo up: {error}") from None
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *_error: object) -> None:
        self._cleanup.close()

    def start(self, pnn: int) -> None:
        """Start a node's daemon. It does not serve yet when this returns."""
        self._send(f"start {self.paths(pnn).etc.name}")
        try:
            self._daemons[pnn] = psutil.Process(int(self._receive()))
        except psutil.NoSuchProcess:
            raise self._exit_error(pnn) from None

    def kill(self, pnn: int) -> None:
        """SIGKILL a node's daemon."""
        try:
            self._daemons.pop(pnn).kill()
        except psutil.NoSuchProcess:
            raise self._exit_error(pnn) from None

    def keep(self) -> None:
        """Leave the daemons up after this program's end."""
        self._send("keep")
        self._is_kept = True

    def check_daemons(self) -> None:
        """Raise `HostError` if a daemon has ended by itself."""
        for pnn, daemon in self._daemons.items():
            if not daemon.is_running():
                raise self._exit_error(pnn)

    @property
    def running(self) -> list[int]:
        """The nodes that were started, and not killed."""
        return sorted(self._daemons)

    def connect(self, pnn: int) -> Connection:
        """Connect to a node's daemon. Raises `ClientError`."""
        return Connection(self.paths(pnn).socket, timeout_s=CLIENT_TIMEOUT_S)

    def environment(self, pnn: int) -> dict[str, str]:
        """Return the variables that point ctdbctl and ctdb at a node."""
        base = self.directory / f"n{pnn}"
        variables = {"CTDB_TEST_MODE": "1", "CTDB_BASE": str(base)}
        if "CTDB_SOCKET" in os.environ:
            # It would lead to the user's own cluster.
            variables["CTDB_SOCKET"] = str(Paths.from_environment(variables).socket)
        return variables

    def paths(self, pnn: int) -> Paths:
        return Paths.from_environment(self.environment(pnn))

    def fault_file(self, pnn: int) -> Path:
        """While this file exists, the node's event script fails."""
        return self.paths(pnn).etc / "broken"

    def log_end(self, pnn: int) -> list[str]:
        """Return the last lines of a node's log."""
        try:
            text = (self.paths(pnn).etc / supervisor.LOG_FILE).read_text("utf-8", "replace")
        except OSError as error:
            return [str(error)]
        return text.splitlines()[-_LOG_TAIL_LINES:]

    def _exit_error(self, pnn: int) -> HostError:
        return HostError(f"cannot go on with the demo: the daemon of node {pnn} has ended")

    def _configure(self, port: int) -> None:
        cluster_file = yaml.safe_dump(_cluster_document(port), sort_keys=False)
        keys = keys_text((generate_key(()),))
        for pnn in NODES:
            paths = self.paths(pnn)
            paths.event_scripts.mkdir(parents=True)
            script = paths.event_scripts / f"{SCRIPT}.script"
            script.write_text(_SCRIPT_TEXT, encoding="ascii")
            script.chmod(0o700)
            paths.cluster.write_text(cluster_file, encoding="ascii")
            paths.own_node.write_text(f"{pnn}\n", encoding="ascii")
            paths.cluster_key.write_text(keys, encoding="ascii")
            paths.cluster_key.chmod(key_file.MODE)

    # -- the supervisor ---------------------------------------------------------------------------

    def _start_supervisor(self, cleanup: ExitStack) -> None:
        parent = choose_parent_directory()
        self._socket, theirs = socket.socketpair()
        cleanup.enter_context(self._socket)
        self._socket.settimeout(_SUPERVISOR_TIMEOUT_S)
        self._answers = cleanup.enter_context(self._socket.makefile("r", encoding="utf-8", errors="replace"))
        with theirs:
            process = subprocess.Popen(
                [sys.executable, "-P", "-m", supervisor.__name__, parent],
                stdin=theirs.fileno(),
                stdout=theirs.fileno(),
                stderr=subprocess.DEVNULL,
                env=_daemon_environment(),
                cwd="/",
                start_new_session=True,
            )
        cleanup.callback(self._stop_supervisor, process)
        self.supervisor_pid = process.pid
        name = self._receive()
        if not name.startswith(supervisor.PREFIX):
            raise HostError(f"cannot make a directory in '{parent}': {name}")
        self.directory = parent / name

    def _stop_supervisor(self, process: subprocess.Popen[bytes]) -> None:
        if self._is_kept:
            return
        self._socket.shutdown(socket.SHUT_WR)
        with suppress(subprocess.TimeoutExpired):
            process.wait(_SUPERVISOR_TIMEOUT_S)

    def _send(self, request: str) -> None:
        try:
            self._socket.sendall(f"{request}\n".encode())
        except OSError as error:
            raise HostError(f"cannot reach the demo's supervisor: {error}") from None

    def _receive(self) -> str:
        try:
            answer = self._answers.readline()
        except OSError as error:
            raise HostError(f"cannot reach the demo's supervisor: {error}") from None
        if not answer:
            raise HostError("cannot reach the demo's supervisor: it has ended")
        return answer.strip()


def choose_parent_directory() -> Path:
    """Return the first directory for temporary files that can hold sockets and event scripts."""
    problems = []
    for directory in dict.fromkeys((tempfile.gettempdir(), "/tmp", "/var/tmp", "/dev/shm")):
        if len(os.fsencode(directory)) > _PARENT_BYTES_MAX:
            problems.append(f"'{directory}' is too long for the path of a socket")
        elif not os.access(directory, os.W_OK | os.X_OK):
            problems.append(f"'{directory}' is not writable")
        elif os.statvfs(directory).f_flag & os.ST_NOEXEC:
            problems.append(f"'{directory}' is mounted noexec")
        else:
            return Path(directory)
    raise HostError(f"cannot find a directory for the demo: {'; '.join(problems)}; set TMPDIR to another one")


def _cluster_document(port: int) -> dict[str, object]:
    # The reservation of the port ends with the demo. With addresses of its own, a kept cluster needs none.
    network = f"127.{os.getpid() // 256 % 254 + 1}.{os.getpid() % 256}"
    return {
        "nodes": [{"number": pnn, "address": f"{network}.{pnn + 1}"} for pnn in NODES],
        "addresses": [{"address": f"{network}.{pnn + 101}/24", "interfaces": ["lo"]} for pnn in NODES],
        # Other users of this host can connect to the nodes' port.
        "settings": {"cluster": {"port": port, "link security": "require"}},
        "tunables": {"MonitorInterval": 1},
    }


def _daemon_environment() -> dict[str, str]:
    """Return our environment, without what would lead a daemon to this host's own node or to systemd."""
    unwanted = ("CTDB_", "NOTIFY_SOCKET", "WATCHDOG_")
    environ = {name: value for name, value in os.environ.items() if not name.startswith(unwanted)}
    search_path = [str(Path(ctdbpy.__path__[0]).parent)]
    if inherited := environ.get("PYTHONPATH"):
        search_path.append(inherited)
    return {**environ, "PYTHONPATH": os.pathsep.join(search_path)}

# SPDX-License-Identifier: GPL-3.0-or-later
"""The lab as its users control it: build it, run commands on hosts, pull cables, switch power."""

from __future__ import annotations

import base64
import contextlib
import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import asdict
from pathlib import Path
from types import TracebackType
from typing import IO, Any

from ctdbpy.errors import LabError
from ctdbpy.lab.namespaces import host_init, kernel, state_dirs
from ctdbpy.lab.namespaces.state_dirs import ClusterMount, DiskKind, Layout, StateDir
from ctdbpy.lab.waiting import read_to_end
from ctdbpy.waiting import readable

_BUILD_TIMEOUT_S = 60.0
_SEND_NETWORK = (
    "import os, socket; socket.send_fds(socket.socket(fileno=0), [b'.'], [os.open('/proc/self/ns/net', 0)])"
)
_REQUEST_TIMEOUT_S = 40.0
DAEMON_LOG = "/var/log/ctdb/log.ctdb"
_LOG_TAIL_LINES = 40
_EXIT_TIMEOUT_S = 20.0
_SHELL_TIMEOUT_S = 180.0
_RETRY_S = 0.3
_MESSAGE_BYTES_MAX = 1 << 17
_serial = itertools.count()


class HostProcess:
    """A command on a host. When this is closed, or this program exits, it is killed with its group."""

    def __init__(self, host: str, argv: Sequence[str], connection: socket.socket, pid: int) -> None:
        self.host = host
        self.argv = list(argv)
        self.pid = pid
        """The process id as the host sees it."""
        self.returncode: int | None = None
        """As in subprocess; it is also -9 if the host lost its power."""
        self._connection = connection

    def poll(self) -> int | None:
        """Return the exit code if the command has exited, else None."""
        if self.returncode is None and readable([self._connection], 0):
            self._read_status()
        return self.returncode

    def wait(self, *, timeout_s: float) -> int:
        """Wait for the command's end. Raises `LabError` if it does not come within `timeout_s`."""
        if self.returncode is None:
            if not readable([self._connection], timeout_s):
                raise LabError(f"cannot wait longer for {self}: it still runs after {timeout_s:g} s")
            self._read_status()
        assert self.returncode is not None, "a status was read"
        return self.returncode

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the command itself, not to its group."""
        if self.poll() is None:
            # The command may end at this very moment. Then its status can be read.
            with contextlib.suppress(BrokenPipeError):
                self._connection.send(json.dumps({"signal": int(number)}).encode())

    def kill(self) -> None:
        """SIGKILL the command and wait until it is gone."""
        self.signal(signal.SIGKILL)
        self.wait(timeout_s=_EXIT_TIMEOUT_S)

    def close(self) -> None:
        """Disconnect from the command. That kills its group, unless it was started with `stay`."""
        self._connection.close()

    def _read_status(self) -> None:
        try:
            message = self._connection.recv(_MESSAGE_BYTES_MAX)
        except ConnectionError:
            message = b""
        self.returncode = (
            os.waitstatus_to_exitcode(json.loads(message)["status"]) if message else -signal.SIGKILL
        )
        self._connection.close()

    def __str__(self) -> str:
        return f"'{' '.join(self.argv)}' on '{self.host}'"


class Lab:
    """A cluster of `nodes` node hosts (n0, n1 …) and `clients` client hosts (c0, c1 …).

    As a context manager, the lab is up inside the block. It is taken down when its owner (this process) ends
    for any reason, unless it was made with `stays_up`. The hosts' files are in memory, or with `on_disk`
    in the directory for temporary files. `state_dirs.Layout` explains `servers`, `image`, `cluster`,
    `booted`, `kernel` and `disk`. With `on_disk` the latter is a directory, so that benchmarks measure the
    machine's.
    """

    def __init__(
        self,
        name: str | None = None,
        nodes: int = 3,
        clients: int = 1,
        *,
        stays_up: bool = False,
        on_disk: bool = False,
        servers: Sequence[str] = (),
        image: str = "/",
        cluster: ClusterMount = "directory",
        disk: DiskKind = "ext4",
        kernel: str = "",
        booted: bool = False,
    ) -> None:
        self.name = name or f"lab-{os.getpid()}-{next(_serial)}"
        self.nodes = [f"n{number}" for number in range(nodes)]
        self.clients = [f"c{number}" for number in range(clients)]
        self.layout = Layout(
            nodes, clients, servers, image, cluster, "directory" if on_disk else disk, kernel, booted
        )
        self.stays_up = stays_up
        self._is_on_disk = on_disk
        self._state_dir: StateDir | None = None
        self._supervisor: subprocess.Popen[bytes] | None = None
        self._spawned: list[HostProcess] = []

    @classmethod
    def find(cls, name: str) -> Lab:
        """Return the lab with this name, which is up already. Raises `LabError` if there is none."""
        state_dir = state_dirs.find(name)
        if state_dir is None:
            known = ", ".join(each.name for each in state_dirs.list_all()) or "none"
            raise LabError(f"cannot find lab '{name}': it is not up (labs: {known}; build one with 'up N')")
        lab = cls(name, **asdict(state_dir.layout()), stays_up=True)
        lab._state_dir = state_dir
        return lab

    def __enter__(self) -> Lab:
        self.up()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if isinstance(error, Exception) and self._state_dir is not None:
            # The logs go down with the lab, and a rare failure cannot be explained without them.
            for host in self.nodes:
                with contextlib.suppress(OSError):
                    lines = self.path(host, DAEMON_LOG).read_text("utf-8", "replace").splitlines()
                    error.add_note("\n".join([f"The log of '{host}' ends:", *lines[-_LOG_TAIL_LINES:]]))
        self.down()

    # --- lifecycle --------------------------------------------------------------------------------

    def up(self) -> None:
        """Build the lab and boot every host. If that fails, raises `LabError` and leaves nothing behind."""
        if os.geteuid() != 0:
            raise LabError("cannot build a lab: namespaces need root (run it as root)")
        state_dir = state_dirs.create(self.name, on_disk=self._is_on_disk)
        state_dir.write_layout(self.layout)
        ready_read, ready_write = os.pipe()
        argv = [
            sys.executable,
            "-m",
            "ctdbpy.lab.namespaces.supervisor",
            state_dir.name,
            str(state_dir.root),
            "0" if self.stays_up else str(os.getpid()),
            str(ready_write),
        ]
        with state_dir.supervisor_log.open("wb") as log:
            supervisor = subprocess.Popen(
                argv,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=[ready_write],
                env=_program_environment(),
                start_new_session=True,
            )
        os.close(ready_write)
        self._supervisor = supervisor
        self._state_dir = state_dir
        try:
            report = read_to_end(ready_read, timeout_s=_BUILD_TIMEOUT_S)
            if report is None:
                raise LabError(
                    f"cannot wait longer for the lab: its supervisor was silent for {_BUILD_TIMEOUT_S:g} s"
                )
            if report != "ok":
                raise LabError(f"cannot build lab '{self.name}': {report or 'its supervisor has exited'}")
        except BaseException:
            self.down()
            raise

    def down(self) -> None:
        """Take the lab down, and wait until nothing of it is left. Does nothing if it is down already."""
        state_dir, self._state_dir = self._state_dir, None
        if state_dir is None:
            return
        for process in self._spawned:
            process.close()
        self._spawned.clear()
        if self._supervisor is not None:
            self._supervisor.terminate()
            try:
                self._supervisor.wait(_EXIT_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                self._supervisor.kill()
                self._supervisor.wait(_EXIT_TIMEOUT_S)
            self._supervisor = None
        else:
            ownership = state_dir.ownership()
            if ownership is not None and ownership.keeper.is_alive():
                _call_switch(state_dir, {"action": "down"})
                state_dirs.stop_supervisor(ownership.keeper, timeout_s=_EXIT_TIMEOUT_S)
        state_dirs.remove(state_dir)

    def status(self) -> list[dict[str, Any]]:
        """One row per host: name, power (on, off, frozen), addresses and cuts by side, processes, disk."""
        rows: list[dict[str, Any]] = self._request("status")
        return rows

    # --- commands ---------------------------------------------------------------------------------

    def run(
        self,
        host: str,
        argv: Sequence[str],
        *,
        timeout_s: float,
        check: bool = True,
        input: str | None = None,
        env: Mapping[str, str] | None = None,
    ) -> subprocess.CompletedProcess[str]:
        """Run a command on a host to completion, and return its output.

        It starts in "/" with a clean environment plus `env`. Daemons that it leaves behind continue. Raises
        `LabError` if it does not end within `timeout_s` (then it is killed with its group), or if it fails
        and `check` is set.
        """
        with (
            tempfile.TemporaryFile() as stdin,
            tempfile.TemporaryFile() as out,
            tempfile.TemporaryFile() as err,
        ):
            if input is not None:
                stdin.write(input.encode())
                stdin.seek(0)
            # Files, not pipes: a daemon that keeps its standard output open would keep us waiting.
            process = self.connect(host, argv, (stdin, out, err), env=env)
            try:
                code = process.wait(timeout_s=timeout_s)
            except LabError as error:
                raise LabError(f"{error}; output:\n{_text(out)}{_text(err)}") from None
            finally:
                process.close()
            done = subprocess.CompletedProcess(list(argv), code, _text(out), _text(err))
        if check and code != 0:
            raise LabError(f"cannot run {process}: exit code {code}; output:\n{done.stdout}{done.stderr}")
        return done

    def spawn(
        self,
        host: str,
        argv: Sequence[str],
        log: Path,
        *,
        env: Mapping[str, str] | None = None,
        stay: bool = False,
    ) -> HostProcess:
        """Start a command on a host, and append its output to `log`. With `stay` it outlives this program."""
        with open(os.devnull, "rb") as stdin, log.open("ab") as out:
            process = self.connect(host, argv, (stdin, out, out), env=env, stay=stay)
        self._spawned.append(process)
        return process

    def connect(
        self,
        host: str,
        argv: Sequence[str],
        streams: tuple[IO[bytes], IO[bytes], IO[bytes]],
        *,
        env: Mapping[str, str] | None = None,
        stay: bool = False,
    ) -> HostProcess:
        """Start a command on a host with this stdin, stdout and stderr. The caller has to close it."""
        request = {"argv": list(argv), "env": {**host_init.ENVIRONMENT, **(env or {})}, "stay": stay}
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        try:
            connection.settimeout(_REQUEST_TIMEOUT_S)
            connection.connect(str(self._require_up().console(host)))
            socket.send_fds(
                connection, [json.dumps(request).encode()], [stream.fileno() for stream in streams]
            )
            message = connection.recv(_MESSAGE_BYTES_MAX)
        except OSError as error:
            connection.close()
            raise LabError(f"cannot reach '{host}': {error} (does it exist, and has it power?)") from None
        answer: dict[str, Any] = json.loads(message) if message else {"error": "the host lost its power"}
        if "error" in answer:
            connection.close()
            raise LabError(f"cannot run '{argv[0]}' on '{host}': {answer['error']}")
        return HostProcess(host, argv, connection, answer["pid"])

    def shell(self, host: str, script: str, *, timeout_s: float = _SHELL_TIMEOUT_S) -> str:
        """Run lines of shell on a host and return their output. Raises `LabError` when one fails."""
        return self.run(host, ["sh", "-ec", script], timeout_s=timeout_s).stdout

    def ctdbctl(
        self, host: str, *words: str, timeout_s: float, check: bool = False
    ) -> subprocess.CompletedProcess[str]:
        """Run `ctdbctl` on a host, as `run` does."""
        return self.run(host, ["ctdbctl", *words], timeout_s=timeout_s, check=check)

    def wait_for(self, host: str, script: str, *, timeout_s: float = _SHELL_TIMEOUT_S) -> None:
        """Repeat lines of shell on a host until they succeed. Raises `LabError` with their last output."""
        deadline_s = time.monotonic() + timeout_s
        while True:
            try:
                self.shell(host, script, timeout_s=timeout_s)
                return
            except LabError:
                if time.monotonic() >= deadline_s:
                    raise
            time.sleep(_RETRY_S)

    @contextmanager
    def network(self, host: str) -> Iterator[None]:
        """Within the block, new sockets and threads of the calling thread are in a host's network."""
        ours, theirs = socket.socketpair()
        with ours, open(theirs.detach(), "r+b", buffering=0) as line:
            ours.settimeout(_REQUEST_TIMEOUT_S)
            with closing(self.connect(host, [sys.executable, "-Sc", _SEND_NETWORK], (line, line, line))):
                (namespace,) = socket.recv_fds(ours, 1, 1)[1]
        with open(namespace, "rb"), open("/proc/thread-self/ns/net", "rb") as before:
            kernel.enter_network(namespace)
            try:
                yield
            finally:
                kernel.enter_network(before.fileno())

    def path(self, host: str, inside: str) -> Path:
        """Return where a host's own file (`inside`: /etc/…, /run/…, /cluster/…) is seen from outside."""
        if (inside == "/cluster" or inside.startswith("/cluster/")) and self.layout.cluster != "empty":
            return self._require_up().cluster / inside[len("/cluster") :].lstrip("/")
        if Path(inside).is_relative_to(state_dirs.DATABASE_DIR):
            state_dir = self._require_up()
            return state_dir.inside / state_dir.disk(host).relative_to("/") / inside[1:]
        if self.layout.booted and host in self.nodes and Path(inside).is_relative_to("/run"):
            if self.layout.kernel:
                raise LabError(f"cannot find '{inside}' of '{host}': only its own kernel sees it")
            return self._require_up().live_root(host) / inside[1:]
        for part in state_dirs.PERSISTENT_DIRS + state_dirs.VOLATILE_DIRS:
            if inside == part or inside.startswith(f"{part}/"):
                return self._require_up().disk(host) / inside[1:]
        raise LabError(
            f"cannot find '{inside}' on the disk of '{host}': it is the machine's own, not the host's"
        )

    def cgroup(self, host: str) -> Path:
        """Return the cgroup of a booted node that shares the machine's kernel."""
        return self._require_up().cgroup / host

    def overwrite(self, host: str, inside: str, offset: int, data: bytes) -> None:
        """Change bytes of a host's file, also for programs that have mapped it. Raises `OSError`, too."""
        if self.layout.kernel and self.power(host) != "off":
            # The node's kernel has a cache of its own.
            argv = ["sh", "-c", f'base64 -d | dd of="$0" bs=1 seek={offset} conv=notrunc,fsync', inside]
            self.run(host, argv, timeout_s=_SHELL_TIMEOUT_S, input=base64.b64encode(data).decode())
            return
        with self.path(host, inside).open("r+b") as file:
            os.pwrite(file.fileno(), data, offset)
            os.fsync(file.fileno())

    def save_logs(self, directory: Path) -> None:
        """Copy /var/log of each node and server to a directory with its name, also if it has no power."""
        for host in (*self.nodes, *self.layout.servers):
            with contextlib.suppress(shutil.Error):  # Sockets cannot be copied, and files come and go.
                shutil.copytree(self.path(host, "/var/log"), directory / host, dirs_exist_ok=True)

    def power(self, host: str) -> str:
        """Return the state of the host's power: on, off or frozen."""
        for row in self.status():
            if row["name"] == host:
                return str(row["power"])
        raise LabError(f"cannot tell whether '{host}' has power: there is no such host")

    def address(self, host: str, side: str = "public") -> str:
        """Return the host's fixed address on one side."""
        for row in self.status():
            if row["name"] == host and side in row["addresses"]:
                return str(row["addresses"][side])
        raise LabError(f"cannot find the address of '{host}' on side '{side}': no such host or cable")

    # --- faults -----------------------------------------------------------------------------------

    def power_off(self, host: str) -> None:
        """Kill all processes of the host at once; its peers get no packet.

        /run and /tmp are lost, and so is what a node had not synced in /var/lib/ctdb (`Layout.disk`).
        """
        self._request("power-off", host=host)

    def power_on(self, host: str) -> None:
        """Boot the host with the disk that it had. It runs nothing but its `state_dirs.BOOT_SCRIPT`."""
        self._request("power-on", host=host)

    def cut(self, host: str, side: str = "all", *, manner: str = "pulled") -> None:
        """Cut a cable of the host, or all of them. "pulled" drops the carrier, "silent" only the packets."""
        self._request("cut", host=host, side=side, manner=manner)

    def silence(self, host: str, peer: str, side: str = "all") -> None:
        """Drop the host's packets to one peer. The reverse direction and other peers are not affected."""
        self._request("silence", host=host, peer=peer, side=side)

    def isolate(self, host: str, *, is_isolated: bool = True) -> None:
        """Switch port isolation on or off. The public switch passes nothing between two isolated hosts."""
        self._request("isolate", host=host, on="yes" if is_isolated else "")

    def delay(
        self,
        hosts: str | Sequence[str],
        round_trip_ms: float,
        *,
        jitter_ms: float = 0.0,
        loss_percent: float = 0.0,
        side: str = "private",
    ) -> None:
        """Move hosts to another site, behind an emulated WAN link (`wan_emulator.WanProfile`).

        An RTT of 0 removes the link. A loss of 100 % cuts it, but the hosts still see a carrier.
        """
        names = hosts if isinstance(hosts, str) else " ".join(hosts)
        numbers = {"ms": str(round_trip_ms), "jitter": str(jitter_ms), "loss": str(loss_percent)}
        self._request("delay", hosts=names, side=side, **numbers)

    def mend(self, host: str) -> None:
        """Undo all `cut` and `silence` calls for the host."""
        self.uncut(host)
        self.unsilence(host)

    def uncut(self, host: str, side: str = "all") -> None:
        """Undo `cut` for one cable of the host, or for all of them."""
        self._request("uncut", host=host, side=side)

    def unsilence(self, host: str, peer: str = "", side: str = "all") -> None:
        """Undo `silence` for one peer of the host, or for all of them."""
        self._request("unsilence", host=host, peer=peer, side=side)

    def freeze(self, host: str, *, silent: bool = False) -> None:
        """Pause all processes of the host. With `silent` its kernel answers nothing either, as in a VM."""
        self._request("freeze", host=host, silent="yes" * silent)

    def thaw(self, host: str) -> None:
        """Resume a paused host. Processes that its own programs have stopped stay stopped."""
        self._request("thaw", host=host)

    def pause_cluster_directory(self) -> None:
        """Make every access to /cluster wait, on all nodes. Only for a lab with `cluster="fuse"`."""
        self._request("pause-cluster")

    def resume_cluster_directory(self) -> None:
        """Unblock the accesses to /cluster."""
        self._request("resume-cluster")

    def limit_disk(self, host: str, megabytes: int) -> None:
        """Give a host without power a small disk for /var/lib/ctdb, which can then be full."""
        self._request("limit-disk", host=host, megabytes=str(megabytes))

    # --- private ----------------------------------------------------------------------------------

    def _require_up(self) -> StateDir:
        if self._state_dir is None:
            raise LabError(f"cannot use lab '{self.name}': it is not up")
        return self._state_dir

    def _request(self, action: str, **arguments: str) -> Any:
        return _call_switch(self._require_up(), {"action": action, **arguments})


def _call_switch(state_dir: StateDir, request: Mapping[str, str]) -> Any:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        connection.settimeout(_REQUEST_TIMEOUT_S)
        try:
            connection.connect(str(state_dir.control))
            connection.send(json.dumps(request).encode())
            message = connection.recv(_MESSAGE_BYTES_MAX)
        except OSError as error:
            raise LabError(
                f"cannot reach the switch of lab '{state_dir.name}': {error} (is the lab up?)"
            ) from None
    answer = json.loads(message) if message else {"error": f"the switch of lab '{state_dir.name}' is gone"}
    if "error" in answer:
        raise LabError(answer["error"])
    return answer["result"]


def _program_environment() -> dict[str, str]:
    """Return our environment with this package in PYTHONPATH: hosts start Python in another directory."""
    package = str(Path(__file__).resolve().parents[2])
    inherited = os.environ.get("PYTHONPATH")
    return {**os.environ, "PYTHONPATH": f"{package}:{inherited}" if inherited else package}


def _text(stream: IO[bytes]) -> str:
    stream.seek(0)
    return stream.read().decode(errors="backslashreplace")

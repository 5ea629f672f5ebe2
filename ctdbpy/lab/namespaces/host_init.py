# SPDX-License-Identifier: GPL-3.0-or-later
"""Process 1 of a lab host: builds the host's root directory, then runs commands that arrive on its console.

Each connection runs one command. The caller sends a JSON object and three file descriptors. The host answers
with the process id, and later with the wait status. If the caller hangs up first, the command is killed with
its group, unless it was started with "stay". When process 1 is killed, everything on the host ends at once:
this is the power switch. A node with a kernel of its own runs all commands in that guest. In a booted
node, process 1 becomes systemd, and its child serves the console.

    -> {"argv": [...], "env": {...}, "stay": false}  + stdin, stdout, stderr
    <- {"pid": 17}                                   or {"error": "..."}
    -> {"signal": 15}                                any number of times
    <- {"status": 256}
"""

from __future__ import annotations

import errno
import json
import os
import selectors
import shutil
import signal
import socket
import subprocess
import sys
import uuid
from dataclasses import dataclass
from pathlib import Path
from typing import cast

from ctdbpy.errors import LabError
from ctdbpy.lab import power
from ctdbpy.lab.namespaces import guest, kernel, systemd
from ctdbpy.lab.namespaces.state_dirs import (
    BOOT_SCRIPT,
    DATABASE_DIR,
    PERSISTENT_DIRS,
    TOOLS,
    VOLATILE_DIRS,
    HostKind,
    StateDir,
)

REQUEST_BYTES_MAX = 1 << 17
ENVIRONMENT = {
    "PATH": f"/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:{TOOLS}",
    "HOME": "/tmp",
    "LANG": "C.UTF-8",
    "TZ": "UTC",
}
_OWN_TREES = frozenset(("proc", "sys", "dev", "etc", "run", "tmp", "cluster", "power"))
_IN_GUEST = ("python3", "-IS", guest.AGENT, "run")
#: The shell stays, to reap orphans.
_BOOT_GUEST = f"""
export {" ".join(f"{name}={value}" for name, value in ENVIRONMENT.items())}
test ! -e {BOOT_SCRIPT} || setsid --fork sh {BOOT_SCRIPT} </dev/null >>/var/log/boot.log 2>&1
python3 -IS {guest.AGENT} serve
exit
"""


def main() -> None:
    """Boot the host named on the command line. `ready_fd` gets "ok" or the error, and is closed."""
    name, root, host, console_fd, ready_fd, kind = sys.argv[1:]
    state_dir = StateDir(name, Path(root))
    ready = int(ready_fd)
    # These descriptors came through an exec, but programs on the host must not inherit them.
    os.set_inheritable(ready, False)
    os.set_inheritable(int(console_fd), False)
    layout = state_dir.layout()
    is_container = kind == "node" and layout.booted and not layout.kernel
    try:
        socket.sethostname(host)
        kernel.make_mounts_private()
        _build_root(state_dir, host, cast(HostKind, kind), is_container=is_container)
        own_kernel = _start_guest(state_dir, host) if kind == "node" and layout.kernel else None
        kernel.enter_root(str(state_dir.new_root(host)))
        if is_container and os.fork():
            systemd.become_init()
        console = Console(socket.socket(fileno=int(console_fd)), own_kernel)
    except (LabError, OSError) as error:
        os.write(ready, str(error).encode())
        sys.exit(1)
    # Before the host is reported as up: a script that is written after that belongs to the next boot.
    if own_kernel is None and not is_container and os.path.exists(BOOT_SCRIPT):
        _run_boot_script()
    os.write(ready, b"ok")
    os.close(ready)
    console.serve()


def _run_boot_script() -> None:
    with open(os.devnull, "rb") as nothing, open("/var/log/boot.log", "ab") as log:
        _spawn(["sh", BOOT_SCRIPT], ENVIRONMENT, [nothing.fileno(), log.fileno(), log.fileno()])


def _start_guest(state_dir: StateDir, host: str) -> subprocess.Popen[bytes]:
    """The guest's kernel keeps the machine's root directory, for whose C library it was built."""
    root = state_dir.new_root(host)
    shared, finish = list(PERSISTENT_DIRS + VOLATILE_DIRS), _BOOT_GUEST
    if state_dir.layout().booted:
        shared.remove("/run")  # Units that do not run as root have to own their files there.
        finish = f"exec {' '.join(systemd.COMMAND)}"
    machine = guest.Machine(
        host,
        int(host[1:]),
        state_dir.layout().kernel,
        str(root),
        str(root.parent),
        str(state_dir.root / "shared.disk"),
        ("priv0", "pub0"),
        shared,
        finish,
        f"{root}{power.SOCKET}",
    )
    guest.install_agent(root)
    return subprocess.Popen(machine.argv, preexec_fn=lambda: kernel.unshare(kernel.CLONE_NEWNS))


def _build_root(state_dir: StateDir, host: str, kind: HostKind, *, is_container: bool) -> None:
    """Build the host's root directory: the trees of its image, read-only, and its own parts."""
    layout = state_dir.layout()
    image = layout.root_of(kind)
    disk = state_dir.disk(host)
    for part in VOLATILE_DIRS:
        _empty(disk / part[1:])
    # The trees of the machine may contain the lab. This host must not keep the disks of others mounted.
    for other in disk.parents[1].glob(f"*/disk{DATABASE_DIR}"):
        while not other.is_relative_to(disk) and other.is_mount():
            kernel.detach(str(other))
    new = str(state_dir.new_root(host))
    kernel.mount("tmpfs", new, "tmpfs", kernel.MS_NOSUID | kernel.MS_NODEV, "mode=755")
    for entry in os.scandir(image):
        target = f"{new}/{entry.name}"
        if entry.is_symlink():
            os.symlink(os.readlink(entry.path), target)
        elif entry.is_dir():
            os.mkdir(target, 0o755)
            if entry.name not in _OWN_TREES:
                kernel.bind(entry.path, target, read_only=True)
    kernel.mount("proc", f"{new}/proc", "proc")
    kernel.mount("sysfs", f"{new}/sys", "sysfs")
    if is_container:
        systemd.mount_devices(new)
    else:
        kernel.bind("/dev", f"{new}/dev")
    for part in PERSISTENT_DIRS + VOLATILE_DIRS:
        if os.path.isdir(new + part):
            kernel.bind(str(disk / part[1:]), new + part)
    if kind == "node":
        os.makedirs(f"{new}/cluster", exist_ok=True)
        if layout.cluster != "empty":
            kernel.bind(str(state_dir.cluster), f"{new}/cluster")
        switch = new + os.path.dirname(power.SOCKET)
        os.makedirs(switch, exist_ok=True)
        kernel.bind(str(state_dir.power), switch, read_only=True)
    # Another image has its own Python, and the product from its package.
    for tree in _program_trees() if image == Path("/") else ():
        if not os.path.isdir(new + tree):
            os.makedirs(new + tree)
            kernel.bind(tree, new + tree, read_only=True)
    kernel.mount("tmpfs", f"{new}/dev/shm", "tmpfs", kernel.MS_NOSUID | kernel.MS_NODEV)
    # All hosts share one kernel, but each boot has an id of its own.
    Path(f"{new}/dev/shm/.boot_id").write_text(f"{uuid.uuid4()}\n", encoding="ascii")
    kernel.bind(f"{new}/dev/shm/.boot_id", f"{new}/proc/sys/kernel/random/boot_id")
    if is_container:
        systemd.confine(new, state_dir.cgroup / host)


def _program_trees() -> list[str]:
    """Return where this package and its interpreter are: a host's own /tmp would hide them there."""
    package = Path(__file__).resolve().parents[3]
    return sorted({str(package), sys.prefix, sys.base_prefix})


def _empty(directory: Path) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    directory.chmod(0o755 if directory.name == "run" else 0o1777)


@dataclass(slots=True)
class _Job:
    """A running command. `caller` is None after the caller has hung up."""

    pid: int
    caller: socket.socket | None
    stays: bool


class Console:
    """Runs commands for its callers, and reaps all orphans of the host. The host ends with `own_kernel`."""

    def __init__(self, listener: socket.socket, own_kernel: subprocess.Popen[bytes] | None = None) -> None:
        self._guest = own_kernel
        self._listener = listener
        self._selector = selectors.DefaultSelector()
        self._selector.register(listener, selectors.EVENT_READ, self._accept)
        self._jobs: dict[int, _Job] = {}
        self._wakeup, wakeup_write = socket.socketpair()
        self._wakeup.setblocking(False)
        wakeup_write.setblocking(False)
        self._wakeup_write = wakeup_write
        signal.set_wakeup_fd(wakeup_write.fileno(), warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda _number, _frame: None)
        self._selector.register(self._wakeup, selectors.EVENT_READ, self._reap)

    def serve(self) -> None:
        """Run until the host is powered off."""
        while True:
            for key, _events in self._selector.select():
                key.data(key.fileobj)

    def _accept(self, _listener: socket.socket) -> None:
        caller, _address = self._listener.accept()
        self._selector.register(caller, selectors.EVENT_READ, self._start)

    def _start(self, caller: socket.socket) -> None:
        self._selector.unregister(caller)
        message, descriptors, _flags, _address = socket.recv_fds(caller, REQUEST_BYTES_MAX, 3)
        try:
            if len(descriptors) != 3:
                caller.close()  # The caller hung up before it sent a request.
                return
            request = json.loads(message)
            pid = _spawn([*(_IN_GUEST if self._guest else ()), *request["argv"]], request["env"], descriptors)
        except OSError as error:
            _reply(caller, {"error": error.strerror or str(error)})
            caller.close()
            return
        finally:
            for descriptor in descriptors:
                os.close(descriptor)
        self._jobs[pid] = _Job(pid, caller, bool(request["stay"]))
        _reply(caller, {"pid": pid})
        self._selector.register(caller, selectors.EVENT_READ, lambda _caller: self._on_readable(pid))

    def _on_readable(self, pid: int) -> None:
        job = self._jobs.get(pid)
        if job is None or job.caller is None:
            return  # The command has just exited, and `_reap` has handled that.
        try:
            message = job.caller.recv(REQUEST_BYTES_MAX)
        except ConnectionError:
            message = b""
        if message:
            # A command leaves the table when it is reaped, so the pid still belongs to it.
            os.kill(pid, json.loads(message)["signal"])
            return
        self._disconnect(job)
        if not job.stays:
            try:
                os.killpg(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass  # The command has just exited.

    def _reap(self, _wakeup: socket.socket) -> None:
        try:
            self._wakeup.recv(4096)
        except BlockingIOError:
            pass
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return
            if pid == 0:
                return
            if self._guest and pid == self._guest.pid:
                os._exit(1)
            job = self._jobs.pop(pid, None)
            if job is not None and job.caller is not None:
                _reply(job.caller, {"status": status})
                self._disconnect(job)

    def _disconnect(self, job: _Job) -> None:
        assert job.caller is not None, "a caller is disconnected once"
        self._selector.unregister(job.caller)
        job.caller.close()
        job.caller = None


def _spawn(argv: list[str], env: dict[str, str], descriptors: list[int]) -> int:
    # Look for the program in the host's PATH, not in that of the program that built the lab.
    program = shutil.which(argv[0], path=env["PATH"])
    if program is None:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), argv[0])
    stdin, stdout, stderr = descriptors
    process = subprocess.Popen(
        argv, executable=program, env=env, stdin=stdin, stdout=stdout, stderr=stderr, start_new_session=True
    )
    # The console reaps all children, so Popen must neither wait for this one nor warn that it still runs.
    process.returncode = 0
    return process.pid


def _reply(caller: socket.socket, answer: dict[str, object]) -> None:
    try:
        caller.send(json.dumps(answer).encode())
    except (BrokenPipeError, ConnectionError):
        pass  # The next read notices that the caller has hung up.


if __name__ == "__main__":
    main()

# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs commands and writes files on the hosts of a cluster, also on those where no daemon runs.

Other hosts are reached by ssh, or by the program that ONNODE_SSH names, as with upstream's onnode. On this
host `ctdbctl` runs in a child process, because it may hang. Its input and output may carry secrets, so they
stay in memory.
"""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import IO, Any, Final, ParamSpec

from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.errors import ClientError, ProgramError
from ctdbpy.programs import kill_program, run_program
from ctdbpy.services.runtime.actions import Action

_P = ParamSpec("_P")

#: The address value that means this host.
LOCAL: Final = ""
#: A host that has not answered by then is considered hung.
QUERY_TIMEOUT_S: Final = 60.0
#: For changes: databases are sent, written and synced.
CHANGE_TIMEOUT_S: Final = 3600.0

#: Longer than the time that a host gives its daemon to start.
_ACTION_TIMEOUT_S: Final = 200.0
#: ssh exits with this code if it did not reach the host. The command itself has not run then.
_EXIT_UNREACHABLE: Final = 255
#: The exit code for a command that timed out, as in timeout(1).
_EXIT_TIMEOUT: Final = 124
#: How long to keep reading output after the command exits, if there is a timeout.
_READ_TIMEOUT_S: Final = 1.0
#: Options for ssh. It then notices within seconds that a host is off, or fails during the command.
_KEEPALIVE_OPTIONS: Final = ("-o", "ConnectTimeout=10", "-o", "ServerAliveInterval=5")

_ADD_KEY: Final = (
    "root must be able to log in there without a password: add a public key of this host's root "
    "(~/.ssh/*.pub) to root's ~/.ssh/authorized_keys there"
)
#: Error messages of ssh or of the remote shell, each with its fix.
_FIXES: Final = (
    ("Permission denied", _ADD_KEY),
    ("IDENTIFICATION HAS CHANGED", "if the host was reinstalled, run 'ssh-keygen -R {address}' here"),
    ("Host key verification failed", "run 'ssh {address} true' here once, and confirm the host's key"),
    ("Connection refused", "start sshd there (Debian: package openssh-server)"),
    ("timed out", "is the host on, and does its firewall let ssh through?"),
    ("No route to host", "is the host on, and is this its address?"),
    ("not found", "install the package ctdbpy there"),
    ("No such command", "its ctdbpy is older: install the same package there as here"),
)


def run_action(
    address: str, action: Action[_P, Any], /, *args: _P.args, **kwargs: _P.kwargs
) -> dict[str, Any]:
    """Run one of `bootstrap.host_steps` on a host that has no daemon to run it. Raises ClientError."""
    assert not args
    with memory_file() as stdin:
        stdin.write(json.dumps({"do": action.name.removeprefix("bootstrap."), **kwargs}).encode())
        stdin.seek(0)
        return query_ctdbctl(address, ["cluster", "new-host"], stdin, timeout_s=_ACTION_TIMEOUT_S)


def query_ctdbctl(
    address: str, args: list[str], stdin: IO[bytes] | None = None, *, timeout_s: float = QUERY_TIMEOUT_S
) -> dict[str, object]:
    """Run `ctdbctl` with these arguments on a host, and return its JSON answer. Raises ClientError."""
    with memory_file() as answer:
        run_ctdbctl(address, args, stdin=stdin, stdout=answer, timeout_s=timeout_s)
        answer.seek(0)
        try:
            reply: dict[str, object] = json.loads(answer.read())
        except ValueError:
            raise ClientError(f"cannot understand what {address} answers: is it the same release?") from None
    return reply


def run_ctdbctl(
    address: str, args: list[str], *, stdin: IO[bytes] | None = None, stdout: IO[bytes], timeout_s: float
) -> None:
    """Run `ctdbctl` with these arguments on the host at `address`, or LOCAL. Raises ClientError."""
    if address == LOCAL or is_local_address(address):
        argv = [sys.executable, "-P", "-m", "ctdbpy.cli", *args]
    else:
        argv = [*ssh_argv(), address, shlex.join(["ctdbctl", *args])]
    with memory_file() as stderr:
        try:
            process = subprocess.Popen(argv, stdin=stdin or subprocess.DEVNULL, stdout=stdout, stderr=stderr)
        except OSError as error:
            install = "; install openssh-client" if argv[0] == "ssh" else ""
            raise ClientError(f"cannot run '{argv[0]}': {error.strerror}{install}") from error
        try:
            code = process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            kill_program(process)
            raise ClientError(f"no answer in {timeout_s:g} s") from None
        if code != 0:
            stderr.seek(0)
            text = extract_error(stderr.read().decode(errors="replace"), address)
            raise ClientError(text or f"'{argv[0]}' ended with {code}")


def extract_error(stderr: str, address: str) -> str:
    """Extract the error from a remote command's stderr. Add the fix if the login failed."""
    lines = [line.strip() for line in stderr.split("\n") if line.strip()]
    own = [number for number, line in enumerate(lines) if line.startswith("ctdbctl: ")]
    if own:  # It may have several lines.
        return "\n".join(lines[own[-1] :]).removeprefix("ctdbctl: ")
    # The login itself may have printed lines before the error.
    text = "".join(lines[-1:])
    repair = next((repair for sign, repair in _FIXES if sign in stderr), "")
    return f"{text.rstrip('.')}; {repair.format(address=address)}" if repair else text


def memory_file() -> IO[bytes]:
    """A file in memory only, because it may hold secrets."""
    return open(os.memfd_create("ctdbpy"), "w+b")


# -- files ----------------------------------------------------------------------------------------


def push_file(address: str, path: Path) -> str:
    """Copy a local file to the same path on a host, atomically. Returns the error, or ""."""
    script = write_file_script(path, path.stat().st_mode & 0o7777)
    with path.open("rb") as file:
        return _run(_shell_argv(address, script), file, None)


def write_file_script(path: Path, mode: int, *, make_directory: bool = False) -> str:
    """A shell command that atomically replaces a file with its standard input."""
    part, name, directory = map(shlex.quote, (f"{path}.{os.getpid()}.part", str(path), str(path.parent)))
    mkdir = f"umask 022 && mkdir -p {directory} && " if make_directory else ""
    # Sync the file before the rename, and the directory afterwards: the power may fail at any moment.
    return (
        f"{mkdir}umask 077 && cat >{part} && chmod {mode:o} {part} && sync {part}"
        f" && mv -f {part} {name} && sync {directory}"
    )


def run_script(address: str, script: str, stdin: bytes, *, via: str | None, name: str | int) -> str:
    """Run a shell command on another host. Returns the error, or "".

    Pass secrets as `stdin`, because `ps` shows the command to all users of both hosts.
    via: A command to use instead of ssh. It may contain {address} and {name}.
    """
    try:
        login = shlex.split(via.format(address=address, name=name)) if via else [*ssh_argv(), address]
    except (ValueError, LookupError) as error:
        return f"cannot use '{via}': {error}"
    argv = [*login, script]
    failure = _run(argv, stdin, QUERY_TIMEOUT_S)
    return failure and f"'{argv[0]}' says: {failure}"


def _run(argv: list[str], stdin: bytes | IO[bytes], timeout_s: float | None) -> str:
    try:
        result = run_program(argv, input=stdin, timeout_s=timeout_s, title=argv[0])
    except ProgramError as error:
        return str(error)
    return (result.errors.strip() or f"status {result.status}") if result.status else ""


# -- shell commands -------------------------------------------------------------------------------


def _shell_argv(address: str, line: str, *options: str) -> list[str]:
    """The command that runs a line of shell on the host with this address."""
    program = _ssh_program()
    if program == ["ssh", *_KEEPALIVE_OPTIONS] and is_local_address(address):
        # As with ssh, it begins in the home directory.
        return ["sh", "-c", f"cd && {line}"]
    return [*program, *options, address, line]


def script_argv(address: str, script: str) -> list[str]:
    """The command that runs a shell script on a host, and never asks for a password."""
    argv = ["sh", "-ec", script]
    return argv if is_local_address(address) else [*ssh_argv(), address, shlex.join(argv)]


def _ssh_program() -> list[str]:
    program = shlex.split(os.environ.get("ONNODE_SSH") or "ssh")
    return [*program, *_KEEPALIVE_OPTIONS] if program == ["ssh"] else program


def ssh_argv() -> list[str]:
    """The command that logs in on another host without asking for a password. Append address and command."""
    program = _ssh_program()
    return [*program, "-o", "BatchMode=yes"] if program == ["ssh", *_KEEPALIVE_OPTIONS] else program


class RemoteCommand:
    """A command on one node."""

    def __init__(self, pnn: int, address: str, line: str) -> None:
        self.pnn = pnn
        self.address = address
        self._argv = _shell_argv(address, line, "-n")
        self._process: subprocess.Popen[bytes] | None = None
        self._readers: list[threading.Thread] = []
        self.output: dict[str, bytes] = {"out": b"", "err": b""}
        self.exit_code = 0
        self._started_s = 0.0

    def start(self, *, capture: bool) -> None:
        pipe = subprocess.PIPE if capture else None
        self._started_s = time.monotonic()
        try:
            self._process = subprocess.Popen(self._argv, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe)
        except OSError as error:
            raise ClientError(
                f"cannot run a command on node {self.pnn}: '{self._argv[0]}': {error.strerror}"
            ) from error
        for name, stream in (("out", self._process.stdout), ("err", self._process.stderr)):
            if stream is not None:
                # Each pipe has a thread that reads it, so that no node waits because its pipe is full.
                reader = threading.Thread(target=self._read, args=(name, stream), daemon=True)
                reader.start()
                self._readers.append(reader)

    def _read(self, name: str, stream: IO[bytes]) -> None:
        with stream:
            self.output[name] = stream.read()

    def wait(self, timeout_s: float | None) -> int:
        """Wait for the command to exit, at most `timeout_s` from its start. Returns its exit code."""
        assert self._process is not None
        timed_out = False
        try:
            rest_s = None if timeout_s is None else max(0.0, self._started_s + timeout_s - time.monotonic())
            code = self._process.wait(rest_s)
        except subprocess.TimeoutExpired:
            kill_program(self._process)
            timed_out, code = True, _EXIT_TIMEOUT
        for reader in self._readers:
            # A background child of the command may keep the pipe open.
            reader.join(None if timeout_s is None else _READ_TIMEOUT_S)
        if timed_out:
            text = f"the command did not end within {timeout_s:g} s\n"
            if self._readers:
                self.output["err"] += text.encode()
            else:
                sys.stderr.write(text)
        self.exit_code = code if code >= 0 else _EXIT_UNREACHABLE
        return self.exit_code

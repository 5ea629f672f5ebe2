# SPDX-License-Identifier: GPL-3.0-or-later
"""The one way to run commands and write files on the hosts of a cluster, also on those without a daemon.

Other hosts are reached by ssh, or by the program that ONNODE_SSH names, as with upstream's onnode. Input and
output may carry secrets, so they stay in memory.
"""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, Final, Self

from ctdbpy import syscalls
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.errors import ClientError, ProgramError, ProgramNotStarted
from ctdbpy.programs import ProgramResult, kill_program, run_program

#: The address value that means this host.
LOCAL: Final = ""
#: A host that has not answered by then is considered hung.
QUERY_TIMEOUT_S: Final = 60.0
#: For changes: databases are sent, written and synced.
CHANGE_TIMEOUT_S: Final = 3600.0

#: ssh prints its last error after it has closed its output.
_EXIT_TIMEOUT_S: Final = 1.0
#: Options for ssh. It then notices within seconds that a host is off, or fails during the command.
_KEEPALIVE_OPTIONS: Final = ("-o", "ConnectTimeout=10", "-o", "ServerAliveInterval=5")

_ADD_KEY: Final = (
    "root must be able to log in there without a password: add a public key of this host's root "
    "(~/.ssh/*.pub) to root's ~/.ssh/authorized_keys there"
)
_OLDER: Final = "its ctdbpy is older: install the same package there as here"
#: Error messages of ssh or of the remote shell, each with its fix.
_FIXES: Final = (
    ("Permission denied", _ADD_KEY),
    ("IDENTIFICATION HAS CHANGED", "if the host was reinstalled, run 'ssh-keygen -R {address}' here"),
    ("Host key verification failed", "run 'ssh {address} true' here once, and confirm the host's key"),
    ("Connection refused", "start sshd there (Debian: package openssh-server)"),
    ("timed out", "is the host on, and does its firewall let ssh through?"),
    ("No route to host", "is the host on, and is this its address?"),
    ("not found", "install the package ctdbpy there"),
    ("No such command", _OLDER),
    ("No such option", _OLDER),
)


@dataclass(frozen=True, slots=True)
class Host:
    """login: the program and its arguments, which a line of shell follows. Methods raise ClientError."""

    address: str
    login: Sequence[str] = ("sh", "-c")

    @classmethod
    def at(cls, address: str, *, via: str | None = None, name: str | int = "") -> Self:
        """This host needs no login, and no other may ask for a password.

        via: a command to use instead of ssh. It may contain {address} and {name}.
        """
        try:
            if via:
                return cls(address, shlex.split(via.format(address=address, name=name)))
        except (ValueError, LookupError) as error:
            raise ClientError(f"cannot use '{via}': {error}") from None
        if address == LOCAL or is_local_address(address):
            return cls(address)
        return cls(
            address, [*(_own_program() or ("ssh", *_KEEPALIVE_OPTIONS, "-o", "BatchMode=yes")), address]
        )

    @classmethod
    def for_terminal(cls, address: str, *, has_input: bool, program: str | None = None) -> Self:
        """For an administrator's own commands, so ssh may ask for a password.

        program: reaches each host, also this one, and gets no options of ours. "" is ssh.
        """
        own = _own_program() if program is None else shlex.split(program or "ssh")
        if not own and is_local_address(address):
            # As with ssh, a command begins in the home directory.
            return cls(address, ("sh", "-c", 'cd && exec sh -c "$0"'))
        return cls(address, [*(own or ("ssh", *_KEEPALIVE_OPTIONS)), *["-n"] * (not has_input), address])

    @property
    def is_local(self) -> bool:
        return self == Host(self.address)

    def start(self, line: str, **options: Any) -> subprocess.Popen[bytes]:
        """Start a line of shell. options: those of `subprocess.Popen`."""
        try:
            return subprocess.Popen([*self.login, line], **options)
        except OSError as error:
            raise self._not_started(str(error.strerror)) from error

    def try_run(
        self, script: str, stdin: bytes | IO[bytes] = b"", *, timeout_s: float | None = QUERY_TIMEOUT_S
    ) -> ProgramResult:
        """Run a script with `sh -e`. Pass secrets as `stdin`, because `ps` shows the script on both hosts."""
        argv = [*self.login, shlex.join(["exec", "sh", "-ec", script])]
        try:
            return run_program(argv, input=stdin, timeout_s=timeout_s)
        except ProgramNotStarted as error:
            raise self._not_started(error.reason) from None
        except ProgramError:
            raise ClientError(f"no answer in {timeout_s:g} s") from None

    def run(
        self, script: str, stdin: bytes | IO[bytes] = b"", *, timeout_s: float | None = QUERY_TIMEOUT_S
    ) -> bytes:
        """As `try_run`, for a script that has to succeed. Returns its output."""
        result = self.try_run(script, stdin, timeout_s=timeout_s)
        if result.status:
            raise ClientError(extract_error(result.errors, self.address) or f"status {result.status}")
        return result.stdout

    def put(self, path: Path, data: bytes, mode: int) -> None:
        """Replace a file atomically. Its directory is created if needed."""
        self.run(
            f"umask 022; mkdir -p {shlex.quote(str(path.parent))}; {write_file_script(path, mode)}", data
        )

    def ctdbctl(self, *arguments: str) -> str:
        """The line of shell that runs `ctdbctl`. Here, that is the release which is running."""
        program = (sys.executable, "-P", "-m", "ctdbpy.cli") if self.is_local else ("ctdbctl",)
        return shlex.join(["exec", *program, *arguments])

    def query(
        self, arguments: Sequence[str], stdin: bytes | IO[bytes] = b"", *, timeout_s: float = QUERY_TIMEOUT_S
    ) -> dict[str, Any]:
        """Run `ctdbctl`, and return its JSON answer."""
        output = self.run(self.ctdbctl(*arguments), stdin, timeout_s=timeout_s)
        try:
            return dict(json.loads(output))
        except ValueError:
            raise ClientError(
                f"cannot understand what {self.address} answers: is it the same release?"
            ) from None

    def _not_started(self, reason: str) -> ClientError:
        return ClientError(
            f"cannot run '{self.login[0]}': {reason}" + "; install openssh-client" * (self.login[0] == "ssh")
        )


class Session:
    """A program on a host that reads and writes lines. It needs one login, and Ctrl-C does not reach it."""

    def __init__(self, host: Host, line: str) -> None:
        """Raises ClientError."""
        pipe, self._address, self._received = subprocess.PIPE, host.address, b""
        self._stderr = memory_file()
        try:
            self.process = host.start(
                line, stdin=pipe, stdout=pipe, stderr=self._stderr, start_new_session=True
            )
        except ClientError:
            self._stderr.close()
            raise
        assert self.process.stdin and self.process.stdout
        self._input, self._output = self.process.stdin, self.process.stdout

    def fileno(self) -> int:
        """Is readable when `receive` would not wait."""
        return self._output.fileno()

    def send(self, line: str) -> None:
        with suppress(OSError):  # Its output ends, too, and `receive` reports that.
            self._input.write(f"{line}\n".encode())
            self._input.flush()

    def receive(self) -> list[bytes]:
        """The lines that have arrived, also those of the login. Raises EOFError with the reason, or ""."""
        if not (data := os.read(self.fileno(), 1 << 16)):
            self.wait(_EXIT_TIMEOUT_S)
            self._stderr.seek(0)
            raise EOFError(extract_error(self._stderr.read().decode(errors="replace"), self._address))
        *lines, self._received = (self._received + data).split(b"\n")
        return lines

    def close_input(self) -> None:
        with suppress(OSError):
            self._input.close()

    def close(self) -> None:
        """The program may go on."""
        self.close_input()
        self._output.close()
        self._stderr.close()

    def wait(self, timeout_s: float) -> None:
        """Give the program time to exit."""
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(timeout_s)

    def kill(self) -> None:
        kill_program(self.process)
        self.close()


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
    return open(syscalls.memfd_create("ctdbpy"), "w+b")


def write_file_script(path: Path, mode: int) -> str:
    """A shell command that atomically replaces a file with its standard input."""
    part, name, directory = map(shlex.quote, (f"{path}.{os.getpid()}.part", str(path), str(path.parent)))
    # Sync the file before the rename, and the directory afterwards: the power may fail at any moment.
    return (
        f"umask 077 && cat >{part} && chmod {mode:o} {part} && sync {part}"
        f" && mv -f {part} {name} && sync {directory}"
    )


def _own_program() -> list[str]:
    """Empty if that is ssh."""
    program = shlex.split(os.environ.get("ONNODE_SSH", ""))
    return [] if program == ["ssh"] else program

# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs `ctdbctl` on the hosts of a cluster, also on those where no daemon runs.

On this host it runs in a process of its own, because it may hang. On other hosts it runs through ssh, or
through the program that ONNODE_SSH names. Standard input and output may carry secrets: they stay in memory.
"""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from typing import IO, Final

from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.errors import ClientError

#: The address value that means this host.
LOCAL: Final = ""
#: A host that has not answered by then is considered hung.
QUERY_TIMEOUT_S: Final = 60.0
#: For changes: databases are sent, written and synced.
CHANGE_TIMEOUT_S: Final = 3600.0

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
        # Imported here because that module imports half of the program.
        from ctdbpy.cli.ctdbctl.node.hosts import ssh_argv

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
            # Do not wait for it to exit: it may hang in the kernel.
            process.kill()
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

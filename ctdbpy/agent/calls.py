# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs an event, a node action or the `ctdb` tool for a caller, as if the caller had run it.

The caller is call.c, with the command as its arguments. The agent forks a worker for each connection:

    worker   reads the caller's command and environment from /proc; hangs up if it cannot run that
    worker   offers: its pid, and whether the command may be repeated
    caller   accepts: passes stdin, stdout, stderr, and a pipe that ends with the caller
    worker   runs the command, and sends its exit status

A caller that gets no offer in time runs the command itself. It has not accepted then, so the command never
runs twice at once. Only a worker that has finished sends a status.
"""

from __future__ import annotations

import fcntl
import os
import re
import resource
import shutil
import signal
import socket
import struct
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ctdbpy.agent import children
from ctdbpy.runtime import subjects
from ctdbpy.runtime.declarations import Resident, lazy_import
from ctdbpy.waiting import readable

# An agent that finds another one at work exits before it has loaded these.
if TYPE_CHECKING:
    from ctdbpy.cli.compat.ctdb import program as ctdb_tool
    from ctdbpy.runtime import run_action, run_event
else:
    (ctdb_tool,) = lazy_import("ctdbpy.cli.compat.ctdb", "program")
    run_action, run_event = lazy_import("ctdbpy.runtime", "run_action", "run_event")

_OFFER: Final = struct.Struct("ii")
_CREDENTIALS: Final = struct.Struct("iII")
_LAUNCHER_BYTES: Final = 1024
#: A site may raise these in a script, for the servers that it starts.
_LIMITS: Final = (resource.RLIMIT_NOFILE, resource.RLIMIT_CORE, resource.RLIMIT_NPROC)


class Mode(Enum):
    """How a command depends on its caller."""

    #: It ends with the caller. If the worker dies, the caller runs it again: events are idempotent.
    REPEATABLE = auto()
    #: It ends with the caller. If the worker dies, the caller fails.
    ONCE = auto()
    #: It runs for months, and the caller exits at once. As a fork, it shares the agent's memory.
    DETACHED = auto()


@dataclass(frozen=True, slots=True)
class Program:
    """words: how its command begins, without `python -P -m`. main: reads `sys.argv`, returns a status."""

    words: tuple[str, ...]
    main: Callable[[], Callable[[], int | None]]
    mode: Mode


@cache
def programs() -> list[Program]:
    """What the agent runs for a caller. The first one that fits counts."""
    residents = [Program(each.words, each.main, Mode.DETACHED) for each in subjects.declared(Resident)]
    return [
        *residents,
        Program(("ctdbpy.services",), lambda: run_event.main, Mode.REPEATABLE),
        Program(("ctdbpy.services.run_action",), lambda: run_action.main, Mode.ONCE),
        Program(("ctdb",), lambda: ctdb_tool.start, Mode.REPEATABLE),
    ]


def peer_of(connection: socket.socket) -> tuple[int, int]:
    """The pid and the uid at the other end."""
    data = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    pid, uid, _gid = _CREDENTIALS.unpack(data)
    return pid, uid


def serve(connection: socket.socket, caller: int) -> None:
    """Be the worker for one connection."""
    children.copy_priority(caller)
    try:
        if not children.has_namespaces_of(caller):
            return
        _copy_context(caller)
        sys.argv = _command_of(caller)
        program = _find_program(sys.argv)
        if program is None:
            return
        children.set_name("ctdbpy-service")
        children.set_title(" ".join(sys.argv))
        connection.send(_OFFER.pack(os.getpid(), program.mode is Mode.REPEATABLE))
        files = socket.recv_fds(connection, 1, 4)[1]
    except OSError:
        return  # The caller is gone, or now runs the command itself.
    if not files:
        return
    *standard_files, lifeline = files
    for number, file in enumerate(standard_files):
        os.dup2(file, number)
        os.close(file)

    if program.mode is Mode.DETACHED:
        os.close(lifeline)
        _reply(connection, 0)
        # As an orphan, it also survives an administrator who kills the agent with its children.
        if os.fork() == 0:
            os.setsid()
            _run(program)
        return
    # The caller learns of the worker's death from the socket, so no forked probe may keep that open.
    os.register_at_fork(after_in_child=connection.close)
    with _dying_with_caller(lifeline):
        status = _run(program)
    _reply(connection, status)


def _command_of(caller: int) -> list[str]:
    """What `sys.argv` would be. Empty for another interpreter than this one, or a foreign program."""
    words = _read_strings(caller, "cmdline")[1:]
    if words[1:3] == ["-P", "-m"] and words[0] in (sys.executable, "python3"):
        return words[3:]
    if words[:1] == ["ctdb"] and _is_our_tool():
        return words
    return []


def _is_our_tool() -> bool:
    """Whether `ctdb` is ctdbpy's. It may also be Samba's, or a wrapper of the site's."""
    with open(shutil.which("ctdb") or os.devnull, "rb") as program:
        return b"ctdbpy.cli.compat.ctdb" in program.read(_LAUNCHER_BYTES)


def _find_program(argv: list[str]) -> Program | None:
    for program in programs():
        if tuple(argv[: len(program.words)]) == program.words:
            return program
    return None


def _copy_context(caller: int) -> None:
    """Take over what a child of the caller would inherit."""
    environ = {}
    for entry in _read_strings(caller, "environ"):
        name, _, value = entry.partition("=")
        environ[name] = value
    children.set_environment(environ)
    os.chdir(f"/proc/{caller}/cwd")
    if umask := re.search(rb"^Umask:\s+(\d+)", Path(f"/proc/{caller}/status").read_bytes(), re.MULTILINE):
        os.umask(int(umask[1], 8))
    for limit in _LIMITS:
        resource.prlimit(0, limit, resource.prlimit(caller, limit))


def _read_strings(pid: int, file: str) -> list[str]:
    return os.fsdecode(Path(f"/proc/{pid}/{file}").read_bytes()).split("\0")[:-1]


@contextmanager
def _dying_with_caller(lifeline: int) -> Iterator[None]:
    """Have the kernel kill this process group when the caller ends, as it does at an event's timeout.

    That needs neither the agent nor a worker that is able to run. Source: fcntl(2), "Managing signals".
    """
    os.set_inheritable(lifeline, False)
    fcntl.fcntl(lifeline, fcntl.F_SETOWN, -os.getpid())
    fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
    if readable([lifeline], 0):
        raise SystemExit  # The caller has ended before that was set up.
    yield
    fcntl.fcntl(lifeline, fcntl.F_SETFL, 0)


def _run(program: Program) -> int:
    """Do what the interpreter would."""
    try:
        main = program.main()
        return int(main() or 0)
    except SystemExit as request:
        return request.code if isinstance(request.code, int) else int(request.code is not None)
    except Exception:
        with suppress(OSError):  # The reader of stderr may have ended, as at the daemon's shutdown.
            traceback.print_exc()
        return 1
    finally:
        with suppress(OSError):
            sys.stdout.flush()


def _reply(connection: socket.socket, status: int) -> None:
    with connection, suppress(OSError):
        connection.send(bytes([status]))

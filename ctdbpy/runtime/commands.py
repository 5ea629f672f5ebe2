# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs programs for event scripts, with the errors that say whether the service or the script is at fault."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Mapping, Sequence

from ctdbpy.errors import CheckError, ProgramError, ProgramNotStarted, ServiceError
from ctdbpy.host.process.agent_calls import through_agent
from ctdbpy.programs import ProgramResult, run_program
from ctdbpy.runtime.node import Node


def run(
    argv: Sequence[str],
    *,
    timeout_s: float | None,
    check: bool = True,
    input: str = "",
    environ: Mapping[str, str] | None = None,
    title: str = "",
) -> ProgramResult:
    """As `programs.run_program`, but it fails by default if the program does.

    Raises CheckError if the program cannot be run, and ServiceError if it fails or times out.
    """
    try:
        return run_program(
            argv, timeout_s=timeout_s, check=check, input=input.encode(), environ=environ, title=title
        )
    except ProgramNotStarted as error:
        raise CheckError(str(error)) from None
    except ProgramError as error:
        raise ServiceError(str(error)) from None


def spawn_detached(argv: Sequence[str], *, pass_fds: Sequence[int] = ()) -> int:
    """Start a command that outlives the event, and return its pid. No timeout applies to it."""
    try:
        process = subprocess.Popen(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            # The event's process group is killed when the event takes too long or is cancelled.
            start_new_session=True,
            pass_fds=pass_fds,
        )
    except OSError as error:
        raise CheckError(f"cannot run '{argv[0]}': {error.strerror}") from None
    process.returncode = 0  # marks it as exited: Popen would warn at exit that it still runs
    return process.pid


def spawn_event(node: Node, service: str, event: str, *arguments: str) -> None:
    """Start a resident process that must not wait for an agent, as a job would.

    If there is an agent, the process is forked from that, which saves memory.
    Its subject declares it as a `Resident` for that.
    """
    argv = [sys.executable, "-P", "-m", "ctdbpy.services", service, event, *arguments]
    spawn_detached(through_agent(node.daemon_socket, argv))

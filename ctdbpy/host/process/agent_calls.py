# SPDX-License-Identifier: GPL-3.0-or-later
"""How a program gets to run in the node's agent, and how to find the processes that then do its work.

`ctdbpy.agent.calls` is the other side.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.host.process.activity import sample_group

_CALLER_NAME: Final = re.compile(rb"worker:(\d+)")


def agent_directory(daemon_socket: Path) -> Path:
    """Where the agent of the daemon with this socket has its files."""
    return daemon_socket.with_name("agent")


def is_own(directory: Path) -> bool:
    """Whether this user owns it. In a place such as /tmp, another user could have made it."""
    try:
        return directory.lstat().st_uid == os.geteuid()
    except OSError:
        return False


def through_agent(daemon_socket: Path, argv: Sequence[str]) -> list[str]:
    """A command that does the same as `argv`, but starts no interpreter if the agent can run it."""
    call = agent_directory(daemon_socket) / "call"
    if is_own(call.parent) and os.access(call, os.X_OK):
        return [str(call), *argv]
    return list(argv)


def working_groups(group: int) -> list[int]:
    """A script's process group, and those of the agent's workers that it waits for."""
    groups = [group]
    for each in groups:  # The list grows: a worker may wait for another one.
        for process in sample_group(each):
            with suppress(OSError):
                caller = _CALLER_NAME.match(Path(f"/proc/{process.pid}/comm").read_bytes())
                if caller and int(caller[1]) not in groups:
                    groups.append(int(caller[1]))
    return groups

# SPDX-License-Identifier: GPL-3.0-or-later
"""The coordinator's connections to the agents: one ssh session for each node, for the whole migration.

No login is needed once the switch has begun. A login could hang while winbindd is down, and a forwarded ssh
agent ends with the administrator's terminal.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

from ctdbpy.admin.migration import agent
from ctdbpy.errors import ClientError
from ctdbpy.system.ssh import Host, Session
from ctdbpy.waiting import readable

Step = Callable[..., object]

_HEARTBEAT_INTERVAL_S: Final = 2.0
_COPY_TIMEOUT_S: Final = 300.0
_PREFIX: Final = f"{agent.NAME} ".encode()


class AgentSession:
    """The agent of one node. `result` and `error` are those of its last step."""

    def __init__(self, pnn: str, address: str, package: Path, directory: Path) -> None:
        """Copy the package to the node, and start the agent. Raises ClientError."""
        self.label = f"node {pnn} ({address})"
        self.result: Any = None
        self.error = ""
        self.is_connected = True
        self.is_busy = False
        self._unpack(host := Host.at(address), package, directory)
        # `recover` also runs if the agent is killed. The coordinator sees the end of the output before that.
        script = f"trap : HUP PIPE; {agent.command(directory, 'serve')}; exec </dev/null >/dev/null 2>&1; "
        script += agent.command(directory, "recover")
        self._session = Session(host, script)

    def _unpack(self, host: Host, package: Path, directory: Path) -> None:
        script = (
            "test -x /usr/bin/python3 || { echo 'install the package python3 there' >&2; exit 1; }; "
            f"mkdir -p -m 700 {directory} && cd {directory} && cat >ctdbpy.deb "
            f"&& dpkg-deb --extract ctdbpy.deb tree || {{ rm -rf {directory}; exit 1; }}"
        )
        try:
            with package.open("rb") as file:
                host.run(script, file, timeout_s=_COPY_TIMEOUT_S)
        except ClientError as error:
            raise ClientError(f"{self.label}: {error}") from None
        except OSError as error:
            raise ClientError(f"{self.label}: '{error.filename}': {error.strerror}") from error

    def fileno(self) -> int:
        return self._session.fileno()

    def send(self, line: str) -> None:
        if self.is_connected:
            self._session.send(line)

    def receive(self) -> None:
        try:
            lines = self._session.receive()
        except EOFError as reason:
            self.disconnect(f"the connection is lost: {reason}".removesuffix(": "))
            return
        for line in lines:
            if line.startswith(_PREFIX):
                answer = json.loads(line.removeprefix(_PREFIX))
                self.result, self.error, self.is_busy = answer.get("result"), answer.get("error", ""), False

    def disconnect(self, error: str = "") -> None:
        """End the session. An armed node then goes back by itself."""
        self.error, self.is_connected, self.is_busy = error, False, False
        self._session.close()

    def wait(self, timeout_s: float) -> None:
        """Give a disconnected agent time to remove its files."""
        self._session.wait(timeout_s)


def receive(sessions: Sequence[AgentSession], timeout_s: float) -> None:
    """Wait until a node answers or is lost."""
    for session in readable([each for each in sessions if each.is_connected], timeout_s):
        session.receive()


def run_step(
    sessions: Sequence[AgentSession],
    step: Step,
    timeout_s: float,
    *,
    on_one: bool = False,
    argument: str = "",
) -> list[str]:
    """Run a step on all connected nodes at once, or on one. Returns the errors, also those of lost nodes.

    Only this loop sends heartbeats. So the nodes also go back if the coordinator is suspended or blocked.
    """
    for number, session in enumerate(each for each in sessions if each.is_connected):
        session.error, session.is_busy = "", number == 0 or not on_one
        session.send(f"{step.__name__} {argument}" if session.is_busy else "")
    deadline_s = time.monotonic() + timeout_s
    while any(each.is_busy for each in sessions):
        receive(sessions, _HEARTBEAT_INTERVAL_S)
        for session in sessions:
            if session.is_busy and time.monotonic() > deadline_s:
                session.disconnect(f"no answer in {timeout_s:g} s")
            session.send("")
    return [f"{each.label}: {each.error}" for each in sessions if each.error]

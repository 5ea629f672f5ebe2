# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs node actions (`ctdbpy.runtime.declarations.Action`) in child processes, beside the event scripts."""

from __future__ import annotations

import os
import re
import sys
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from ctdbpy import syscalls
from ctdbpy.core.effects import RunAction
from ctdbpy.core.inputs import ActionFinished
from ctdbpy.errors import HostError
from ctdbpy.host.process.agent_calls import through_agent
from ctdbpy.host.process.children import Children
from ctdbpy.wire.extensions import ACTION_BYTES_MAX, ACTION_TIMEOUT_S

#: An action may hang on the cluster file system. These limits keep such processes from piling up. Each action
#: has some slots beyond the shared ones, so that hung queries do not block a drain or a rollback.
SHARED_SLOTS: Final = 8
_OWN_SLOTS: Final = 2
_RUNNING_MAX: Final = 32
#: Only the child parses a request, which may be large. Clients send the action's name first.
_NAME: Final = re.compile(rb'{"action": *"([\w.-]{1,64})"')


class ActionRunner:
    """Starts one process for each action, with the environment of event scripts."""

    def __init__(self, children: Children, environ: Mapping[str, str], daemon_socket: Path) -> None:
        self._daemon_socket = daemon_socket
        self._children = children
        self._environ = environ
        self._running: Counter[str] = Counter()

    async def run(self, effect: RunAction) -> ActionFinished:
        """Run an action to its end, and return its result or its error."""
        try:
            return ActionFinished(effect.request_id, await self._run(effect))
        except (HostError, OSError) as error:
            return ActionFinished(effect.request_id, error=str(error))

    async def _run(self, effect: RunAction) -> bytes:
        name = match[1].decode() if (match := _NAME.match(effect.request)) else ""
        running = self._running.total()
        if running >= (_RUNNING_MAX if self._running[name] < _OWN_SLOTS else SHARED_SLOTS):
            names = ", ".join(sorted(self._running))
            raise HostError(f"{running} actions are still running on this node ({names}); retry later")
        trust = "trusted" if effect.is_trusted else "untrusted"
        argv = [sys.executable, "-P", "-m", "ctdbpy.services.run_action", trust]
        # The request may contain a password, so it is neither an argument nor a file on disk.
        with os.fdopen(syscalls.memfd_create("action"), "w+b") as request:
            request.write(effect.request)
            request.seek(0)
            child = self._children.spawn(
                through_agent(self._daemon_socket, argv),
                environ=self._environ,
                stdin=request.fileno(),
                collect_output=True,
                output_bytes_max=ACTION_BYTES_MAX,
            )
        self._running[name] += 1
        child.add_exit_callback(lambda: self._on_exit(name))
        exit_ = await child.finish(ACTION_TIMEOUT_S)
        # Libraries may print warnings first. The result, or the error, is the last line.
        last_line = exit_.output.strip().rpartition(b"\n")[2]
        if exit_.timed_out:
            raise HostError(f"the action {name!r} did not finish within {ACTION_TIMEOUT_S:g} s")
        if exit_.is_output_truncated:
            raise HostError(f"the result of the action has more than {ACTION_BYTES_MAX} bytes")
        if not exit_.is_success:
            raise HostError(last_line.decode(errors="replace") or str(exit_))
        return last_line

    def _on_exit(self, name: str) -> None:
        self._running -= Counter([name])

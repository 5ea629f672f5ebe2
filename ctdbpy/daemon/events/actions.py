# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs node actions (`ctdbpy.services.runtime.actions`) in child processes, beside the event scripts."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from typing import Final

from ctdbpy.core.effects import RunAction
from ctdbpy.core.inputs import ActionFinished
from ctdbpy.errors import HostError
from ctdbpy.host.process.children import Children
from ctdbpy.wire.extensions import ACTION_BYTES_MAX, ACTION_TIMEOUT_S

#: An action may hang on the cluster file system. This limit keeps such processes from piling up.
RUNNING_MAX: Final = 8


class ActionRunner:
    """Starts one process for each action, with the environment of event scripts."""

    def __init__(self, children: Children, environ: Mapping[str, str]) -> None:
        self._children = children
        self._environ = environ
        self._running = 0

    async def run(self, effect: RunAction) -> ActionFinished:
        """Run an action to its end, and return its result or its error."""
        try:
            return ActionFinished(effect.request_id, await self._run(effect))
        except (HostError, OSError) as error:
            return ActionFinished(effect.request_id, error=str(error))

    async def _run(self, effect: RunAction) -> bytes:
        if self._running >= RUNNING_MAX:
            raise HostError(f"{RUNNING_MAX} other actions are still running on this node; retry later")
        trust = "trusted" if effect.is_trusted else "untrusted"
        # The request may contain a password, so it is neither an argument nor a file on disk.
        with os.fdopen(os.memfd_create("action"), "w+b") as request:
            request.write(effect.request)
            request.seek(0)
            child = self._children.spawn(
                [sys.executable, "-P", "-m", "ctdbpy.services.run_action", trust],
                environ=self._environ,
                stdin=request.fileno(),
                collect_output=True,
                output_bytes_max=ACTION_BYTES_MAX,
            )
        self._running += 1
        child.add_exit_callback(self._on_exit)
        exit_ = await child.finish(ACTION_TIMEOUT_S)
        # Libraries may print warnings first. The result, or the error, is the last line.
        last_line = exit_.output.strip().rpartition(b"\n")[2]
        if exit_.timed_out:
            raise HostError(f"the action did not finish within {ACTION_TIMEOUT_S:g} s")
        if exit_.is_output_truncated:
            raise HostError(f"the result of the action has more than {ACTION_BYTES_MAX} bytes")
        if not exit_.is_success:
            raise HostError(last_line.decode(errors="replace") or str(exit_))
        return last_line

    def _on_exit(self) -> None:
        self._running -= 1

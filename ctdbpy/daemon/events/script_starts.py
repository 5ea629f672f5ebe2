# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps track of which event scripts have passed `startup`.

A script that is enabled while the node runs gets its own `startup` before it takes part in other events.
Otherwise its first `monitor` would find that the service is not running, and the node would lose its
addresses.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.host.script_files import Script
from ctdbpy.host.scripts import ScriptResult

STARTUP: Final = "startup"
#: Only started scripts take part in these events. Events with other names run every enabled script.
_EVENTS_AFTER_STARTUP: Final = frozenset(
    {
        "startrecovery",
        "startrelease",
        "storagelost",
        "outofservice",
        "inservice",
        "catchup",
        "recovered",
        "takeip",
        "releaseip",
        "updateip",
        "monitor",
        "startipreallocate",
        "ipreallocated",
    }
)


class StartupTracker:
    """The scripts of one directory.

    Until the node's first `startup` has succeeded, all enabled ones take part.
    """

    def __init__(self) -> None:
        self._is_up = False
        self._started: set[str] = set()
        #: Scripts that were started and later disabled. Their services may still be running.
        self._disabled: set[str] = set()
        #: Why `startup` failed, for each enabled script that has not passed it.
        self._errors: dict[str, str] = {}

    def record_node_startup(self, results: Sequence[ScriptResult], summary: int) -> None:
        """Record the results of the node's `startup` event, which ran all enabled scripts."""
        self._is_up = self._is_up or summary == 0
        for result in results:
            if result.result == 0:
                self.mark_started(result.name)

    def mark_started(self, name: str) -> None:
        """Let this script take part in all events from now on."""
        self._started.add(name)
        self._disabled.discard(name)
        self._errors.pop(name, None)

    def mark_failed(self, result: ScriptResult) -> bool:
        """Record that this script's own `startup` failed. Returns True if the reason is new."""
        is_new = self._errors.get(result.name) != str(result)
        self._errors[result.name] = str(result)
        return is_new

    def refresh(self, scripts: Sequence[Script]) -> list[Script]:
        """Record which scripts were disabled. Returns the enabled scripts that have to be started."""
        enabled = {script.name for script in scripts if script.is_enabled}
        for name in self._started - enabled:
            self._started.remove(name)
            self._disabled.add(name)
        for name in self._errors.keys() - enabled:
            del self._errors[name]
        if not self._is_up:
            return []
        return [script for script in scripts if script.is_enabled and script.name not in self._started]

    def was_started(self, script: Script) -> bool:
        """True if the script was started before it was disabled.

        Its service may then be in use, and another `startup` would restart it.
        """
        return script.name in self._disabled

    def scripts_for_event(self, scripts: Sequence[Script], event: str) -> tuple[Script, ...]:
        """Return the scripts for an event. Those that have not been started are marked as disabled."""
        if event not in _EVENTS_AFTER_STARTUP:
            return tuple(scripts)
        new = {script.name for script in self.refresh(scripts)}
        return tuple(replace(each, is_enabled=False) if each.name in new else each for each in scripts)

    @property
    def warnings(self) -> list[Condition]:
        """Enabled scripts that are skipped because their `startup` failed, with the reasons."""
        return [codes.SCRIPT_LEFT_OUT(script=name, failure=text) for name, text in self._errors.items()]


def merge_result(
    results: Sequence[ScriptResult], result: ScriptResult
) -> tuple[int, tuple[ScriptResult, ...]]:
    """Add one script's newest result to the last `startup`. Returns its new summary and all results."""
    merged_results = sorted(
        [*(each for each in results if each.name != result.name), result], key=lambda each: each.name
    )
    failed = [each.result for each in merged_results if each.result not in (0, -errno.ENOEXEC)]
    return failed[0] if failed else 0, tuple(merged_results)

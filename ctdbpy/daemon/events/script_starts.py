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

from ctdbpy.host.scripts import Script, ScriptEnd

STARTUP: Final = "startup"
#: Only started scripts take part in these events. Events with other names run every enabled script.
_FOR_STARTED: Final = frozenset(
    {
        "startrecovery",
        "startrelease",
        "recovered",
        "takeip",
        "releaseip",
        "updateip",
        "monitor",
        "startipreallocate",
        "ipreallocated",
    }
)


class ScriptStarts:
    """The scripts of one directory.

    Until the node's first `startup` has succeeded, all enabled ones take part.
    """

    def __init__(self) -> None:
        self._is_up = False
        self._started: set[str] = set()
        #: Scripts that were started and later disabled. Their services may still be running.
        self._paused: set[str] = set()
        #: Why `startup` failed, for each enabled script that has not passed it.
        self._troubles: dict[str, str] = {}

    def node_started(self, ends: Sequence[ScriptEnd], summary: int) -> None:
        """Record the results of the node's `startup` event, which ran all enabled scripts."""
        self._is_up = self._is_up or summary == 0
        for end in ends:
            if end.result == 0:
                self.started(end.name)

    def started(self, name: str) -> None:
        """Let this script take part in all events from now on."""
        self._started.add(name)
        self._paused.discard(name)
        self._troubles.pop(name, None)

    def failed(self, end: ScriptEnd) -> bool:
        """Record that this script's own `startup` failed. Returns True if the reason is new."""
        is_new = self._troubles.get(end.name) != str(end)
        self._troubles[end.name] = str(end)
        return is_new

    def look(self, scripts: Sequence[Script]) -> list[Script]:
        """Record which scripts were disabled. Returns the enabled scripts that have to be started."""
        enabled = {script.name for script in scripts if script.is_enabled}
        for name in self._started - enabled:
            self._started.remove(name)
            self._paused.add(name)
        for name in self._troubles.keys() - enabled:
            del self._troubles[name]
        if not self._is_up:
            return []
        return [script for script in scripts if script.is_enabled and script.name not in self._started]

    def may_run_still(self, script: Script) -> bool:
        """True if the script was started before it was disabled.

        Its service may then be in use, and another `startup` would restart it.
        """
        return script.name in self._paused

    def taking_part(self, scripts: Sequence[Script], event: str) -> tuple[Script, ...]:
        """Return the scripts for an event. Those that have not been started are marked as disabled."""
        if event not in _FOR_STARTED:
            return tuple(scripts)
        new = {script.name for script in self.look(scripts)}
        return tuple(replace(each, is_enabled=False) if each.name in new else each for each in scripts)

    @property
    def troubles(self) -> str:
        """Enabled scripts that are skipped because their `startup` failed, with the reasons; "" if none."""
        return "; ".join(f"enabled, but left out: its 'startup': {text}" for text in self._troubles.values())


def merged(ends: Sequence[ScriptEnd], end: ScriptEnd) -> tuple[int, tuple[ScriptEnd, ...]]:
    """Add one script's newest result to the last `startup`. Returns its new summary and all results."""
    both = sorted([*(each for each in ends if each.name != end.name), end], key=lambda each: each.name)
    failed = [each.result for each in both if each.result not in (0, -errno.ENOEXEC)]
    return failed[0] if failed else 0, tuple(both)

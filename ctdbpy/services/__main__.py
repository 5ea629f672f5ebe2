# SPDX-License-Identifier: GPL-3.0-or-later
"""`python -m ctdbpy.services NAME EVENT ARGUMENTS`: handle one event of one service, for its event script.

Usually a child of the agent runs `main`. Without an agent, the script runs it in a new interpreter.

Exit status: 0 if the event succeeded or there was nothing to do, 1 if the service is not healthy or the event
failed. The last line on stdout then gives the reason: the daemon logs the output, and keeps that line.
"""

from __future__ import annotations

import atexit
import gc
import importlib
import os
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition, condition_of
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.runtime import checks, log
from ctdbpy.runtime.agent_files import AgentFiles, ensure_agent
from ctdbpy.runtime.event import SERVICES, ScriptEvent
from ctdbpy.wire.script_reports import CONDITIONS_VARIABLE, TROUBLE_PREFIX, format_data, format_report

#: The `monitor` of these services is a health check. The others also configure the node there, so any error
#: fails the event.
_HEALTH_CHECKED: Final = ("dcerpcd", "keytabs", "multipath", "netbios", "nfs", "samba", "system", "winbind")
#: Not the events of a failover, which need the CPU themselves.
_STARTS_AGENT: Final = ("setup", "startup", "monitor")


def main(argv: Sequence[str] | None = None) -> int:
    """Run one event. Returns the exit status."""
    args = list(sys.argv[1:] if argv is None else argv)
    if len(args) < 2 or args[0] not in SERVICES:
        print(f"usage: ctdbpy.services {{{','.join(SERVICES)}}} EVENT [ARGUMENTS]")
        return 1
    name, event, *arguments = args
    script_event = ScriptEvent.from_environment(event, arguments, os.environ)
    script_event = replace(script_event, report_wait=lambda wait: _print(wait.text, wait))
    log.start(name)
    if event in _STARTS_AGENT:
        with suppress(CtdbpyError, OSError):  # `jobs.follow` reports that.
            ensure_agent(AgentFiles.of(script_event))
    failure: CtdbpyError | None = None
    try:
        with ExitStack() as stack:
            if event == "monitor" and name in _HEALTH_CHECKED:
                stack.enter_context(checks.tolerate_check_errors(script_event))
                # An earlier event may hang, for example in a configuration file on the cluster file system.
                with (
                    checks.tolerate_check_errors(script_event),
                    checks.report_long_wait(
                        script_event, lambda: codes.SCRIPT_WAITS(what="an earlier check that hangs")
                    ),
                ):
                    stack.enter_context(checks.locked(script_event.state_dir("monitor") / name))
            importlib.import_module(SERVICES[name]).run(script_event)
    except CtdbpyError as error:
        failure = error
    except OSError as error:
        failure = ServiceError(f"cannot handle event '{event}' for '{name}': {error}")
    for line in (*script_event.output, *script_event.warnings):
        print(line)
    for condition in sorted(dict.fromkeys(script_event.conditions), key=lambda each: -each.level):
        _print(TROUBLE_PREFIX + format_report(condition), condition)
    if failure:
        _print(str(failure), condition_of(failure))
    return 1 if failure else 0


def _print(text: str, condition: Condition | None) -> None:
    """Print a line for people. A daemon that asks for it gets the same as data first."""
    if condition is not None and os.environ.get(CONDITIONS_VARIABLE):
        text = f"{format_data(condition)}\n{' '.join(text.split())}"
    print(text, flush=True)


if __name__ == "__main__":
    atexit.register(gc.freeze)  # Python's last garbage collection takes a sixth of a short event's time.
    sys.exit(main())

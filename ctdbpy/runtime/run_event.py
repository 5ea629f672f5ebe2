# SPDX-License-Identifier: GPL-3.0-or-later
"""Handles one event of one service, for its event script: `python -m ctdbpy.services NAME EVENT ARGUMENTS`.

Usually a child of the agent runs `main`. Without an agent, the script runs it in a new interpreter.

Exit status: 0 if the event succeeded or there was nothing to do, 1 if the service is not healthy or the event
failed. The last line on stdout then gives the reason: the daemon logs the output, and keeps that line.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition, condition_of
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.runtime import checks, log, subjects
from ctdbpy.runtime.declarations import Service
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.wire.script_reports import CONDITIONS_VARIABLE, TROUBLE_PREFIX, format_data, format_report

#: Not the events of a failover, which need the CPU themselves.
_STARTS_AGENT: Final = ("startup", "monitor")


def main(argv: Sequence[str] | None = None) -> int:
    """Run one event. Returns the exit status."""
    try:
        name, event_name, *arguments = sys.argv[1:] if argv is None else argv
        service = subjects.find(Service, name)
    except (ValueError, KeyError):
        names = sorted(each.name for each in subjects.declared(Service))
        print(f"usage: ctdbpy.services {{{','.join(names)}}} EVENT [ARGUMENTS]")
        return 1
    event = Event(event_name, tuple(arguments))
    node = Node.from_environment(os.environ)
    show = partial(_print, as_data=bool(node.option(CONDITIONS_VARIABLE)))
    node = replace(
        node,
        report_wait=lambda wait: show(wait.text, wait),
        is_starting=event.name == "startup",
        is_health_check=event.name == "monitor",
    )
    log.start(name)
    if event.name in _STARTS_AGENT:
        _start_agent(node)

    failure: CtdbpyError | None = None
    try:
        _handle(service, node, event)
    except CtdbpyError as error:
        failure = error
    except OSError as error:
        failure = ServiceError(f"cannot handle event '{event.name}' for '{name}': {error}")

    for line in (*node.output, *node.warnings):
        print(line)
    for condition in sorted(dict.fromkeys(node.conditions), key=lambda each: -each.level):
        show(TROUBLE_PREFIX + format_report(condition), condition)
    if failure:
        show(str(failure), condition_of(failure))
    return 1 if failure else 0


def _start_agent(node: Node) -> None:
    # Imported here, because the events of a failover start no agent, and often no other program.
    from ctdbpy.runtime.agent_files import AgentFiles, ensure_agent

    with suppress(CtdbpyError, OSError):  # `jobs.follow` reports that.
        ensure_agent(AgentFiles.of(node))


def _handle(service: Service, node: Node, event: Event) -> None:
    with ExitStack() as stack:
        if node.is_health_check and service.tolerates_check_errors:
            stack.enter_context(checks.tolerate_check_errors(node))
            # An earlier event may hang, for example in a configuration file on the cluster file system.
            with (
                checks.tolerate_check_errors(node),
                checks.report_long_wait(node, lambda: codes.SCRIPT_WAITS(what="an earlier check that hangs")),
            ):
                stack.enter_context(checks.locked(node.state_dir("monitor") / service.name))
        service.run(node, event)


def _print(text: str, condition: Condition | None, *, as_data: bool) -> None:
    """Print a line for people. A daemon that asks for it gets the same as data first."""
    if condition is not None and as_data:
        text = f"{format_data(condition)}\n{' '.join(text.split())}"
    print(text, flush=True)

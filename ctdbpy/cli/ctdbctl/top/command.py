# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl top`: live cluster activity, refreshed every few seconds.

This module polls the daemon and reads the keyboard. `screen` renders the text.
"""

from __future__ import annotations

import os
import sys
import termios
import time
import tty
from collections import deque
from datetime import datetime
from typing import Any, Final

import click

from ctdbpy.admin.commands import cluster, counters, reasons, scripts
from ctdbpy.admin.commands.answers import to_json_data
from ctdbpy.cli.ctdbctl.framework import fields
from ctdbpy.cli.ctdbctl.framework.commands import Answer, CtlCommand
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session, terminal_width
from ctdbpy.cli.ctdbctl.top.screen import KEY_HELP, render
from ctdbpy.cli.ctdbctl.top.traffic import Traffic
from ctdbpy.errors import ClientError
from ctdbpy.waiting import readable

_EVENTS_MAX: Final = 6
_TRAFFIC_WAIT_S: Final = 5.0
_WIDTH: Final = 100
#: How many snapshots are kept for the sparklines.
_SNAPSHOTS_MAX: Final = 31


@click.command(cls=CtlCommand)
@supports_api
@click.option(
    "--interval",
    type=click.FloatRange(0.2, 3600),
    default=2.0,
    show_default=True,
    metavar="SECONDS",
    help="How often to refresh.",
)
@click.option("--count", type=click.IntRange(1), help="Print the screen this many times, then exit.")
@click.pass_obj
def top(session: Session, interval: float, count: int | None) -> None:
    """Show live cluster activity: the busiest clients, addresses, nodes, recoveries, hot records, scripts.

    q or Ctrl-C quits. The space bar pauses and resumes the display. A digit shows only the node with
    that number, the letter a shows all nodes again. With --count, or without a terminal, screens are printed
    one below the other.
    """
    with Traffic(session, interval) as traffic:
        if count is None and terminal_width() is not None and not session.as_json:
            _watch(session, traffic, interval)
        else:
            _print(session, traffic, interval, count or 1)


def _print(session: Session, traffic: Traffic, interval: float, count: int) -> None:
    # Rates need two snapshots.
    snapshots = deque([snapshot(session)], _SNAPSHOTS_MAX)
    width, is_coloured = terminal_width(), terminal_width() is not None and "NO_COLOR" not in os.environ
    session.is_compact = True
    for _ in range(count):
        time.sleep(interval)
        snapshots.append({**snapshot(session), "traffic": traffic.latest(_TRAFFIC_WAIT_S)})
        session.show(
            snapshots[-1],
            lambda _answer: render(
                fields.for_terminal(list(snapshots), session.names), width or _WIDTH, colour=is_coloured
            ),
            verbatim=True,
        )


def _watch(session: Session, traffic: Traffic, interval: float) -> None:
    from rich.console import Console
    from rich.live import Live
    from rich.text import Text

    snapshots: deque[Answer] = deque(maxlen=_SNAPSHOTS_MAX)
    only: int | None = None
    is_paused = False
    with _Keyboard() as keys, Live(console=Console(), screen=True, auto_refresh=False) as live:
        due_s = 0.0
        while True:
            if time.monotonic() >= due_s and not is_paused:
                snapshots.append({**snapshot(session), "traffic": traffic.latest()})
                due_s = time.monotonic() + interval
            width, height = live.console.size
            text = render(fields.for_terminal(list(snapshots), session.names), width, colour=True, only=only)
            lines = text.splitlines()[: max(1, height - 1)]
            state = "stopped  " if is_paused else ""
            lines += [""] * (height - 1 - len(lines)) + [f"{state}{KEY_HELP}"[:width]]
            live.update(Text.from_ansi("\n".join(lines)), refresh=True)
            match keys.wait(interval if is_paused else due_s - time.monotonic()):
                case "q" | "Q" | "\x03":
                    return
                case " ":
                    is_paused = not is_paused
                case "a":
                    only = None
                case key if key.isdecimal():
                    only = int(key)
                case _:
                    pass


class _Keyboard:
    """Reads single key presses, with the terminal in cbreak mode."""

    def __enter__(self) -> _Keyboard:
        self._saved: list[Any] | None = None
        if sys.stdin.isatty():
            self._saved = termios.tcgetattr(sys.stdin)
            tty.setcbreak(sys.stdin)
        return self

    def __exit__(self, *_error: object) -> None:
        if self._saved is not None:
            termios.tcsetattr(sys.stdin, termios.TCSADRAIN, self._saved)

    def wait(self, seconds: float) -> str:
        """The next key; "" if none is pressed in that time. If the terminal is gone, `q`, to quit."""
        seconds = max(0.0, seconds)
        if self._saved is None:
            time.sleep(seconds)
            return ""
        if not readable([sys.stdin], seconds):
            return ""
        return os.read(sys.stdin.fileno(), 1).decode(errors="replace") or "q"


# -- polling ----------------------------------------------------------------------------------------


def snapshot(session: Session) -> Answer:
    """Collect the data for one screen. A node that does not answer in time has no counters."""
    status = to_json_data(session.run(cluster.status, settle_s=0.0))
    activity = to_json_data(session.run(counters.activity))
    by_node = {row["node"]: row for row in activity["nodes"]}
    for row in status["nodes"]:
        row["counters"] = by_node.get(row["pnn"])
    return {
        **status,
        "monotonic_s": activity["monotonic_s"],
        "wall_s": time.time(),
        "hot_records": activity["hot_records"],
        "scripts": _scripts(session),
        "events": _events(session),
    }


def _scripts(session: Session) -> list[Answer]:
    try:
        found = session.run(scripts.status).scripts
    except ClientError:
        return []
    return [to_json_data(each) for each in found]


def _events(session: Session) -> list[Answer]:
    try:
        found = session.run(reasons.events, last=_EVENTS_MAX).events
    except ClientError:  # upstream's daemon keeps none
        return []
    return [
        {
            "wall_s": _wall_s(each.at),
            "pnn": each.node,
            "kind": each.kind,
            "state": each.state,
            "text": each.text,
        }
        for each in found
    ]


def _wall_s(at: str) -> float:
    return float(at[1:]) if at.startswith("@") else datetime.fromisoformat(at).timestamp()

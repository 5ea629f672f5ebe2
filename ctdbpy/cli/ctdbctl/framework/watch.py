# SPDX-License-Identifier: GPL-3.0-or-later
"""`--watch`: repeat a command, and show its answer again whenever it has changed."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, Final, TypeVar

import click

from ctdbpy.cli.ctdbctl.framework.session import Session, print_note, terminal_width
from ctdbpy.errors import ClientError

INTERVAL_S: Final = 1.0

T = TypeVar("T", bound=Hashable)

#: Fields that change with time alone.
_TIME_FIELDS: Final = frozenset({"seconds", "taken_back_s", "now", "now_at", "began"})
_CLEAR: Final = "\x1b[H\x1b[2J"


def repeat(session: Session, poll: Callable[[], object]) -> int:
    """Call `poll` repeatedly until Ctrl-C. Its answers arrive through `session.watch`.

    On a terminal each answer replaces the one before. Elsewhere changed answers follow each other, in JSON
    one per line. If the daemon does not answer, the reason is printed in place of an answer.
    """
    display = _Display(is_live=terminal_width() is not None and not session.as_json and not session.only)
    session.watch = display.show
    session.is_compact = True
    _poll_loop(session, poll, display.show_error)
    return 0


def follow(
    session: Session,
    poll: Callable[[], Sequence[T]],
    on_new: Callable[[Sequence[T]], object],
    known: Sequence[T],
) -> None:
    """Call `poll` repeatedly until Ctrl-C, and pass new entries to `on_new`."""
    session.is_compact = True
    seen = set(known)
    errors: list[str] = []

    def poll_new() -> None:
        nonlocal seen
        entries = poll()
        errors.clear()
        if new := [each for each in entries if each not in seen]:
            on_new(new)
            sys.stdout.flush()
        seen = set(entries)

    def on_error(text: str) -> None:
        if text not in errors:
            errors.append(text)
            print_note(f"ctdbctl: {text}")

    _poll_loop(session, poll_new, on_error)


def _poll_loop(session: Session, poll: Callable[[], object], on_error: Callable[[str], None]) -> None:
    try:
        while True:
            began_s = time.monotonic()
            try:
                poll()
            except ClientError as error:
                session.clear_progress()
                on_error(session.format_message(str(error)))
            time.sleep(max(0.1, INTERVAL_S - (time.monotonic() - began_s)))
    except KeyboardInterrupt:
        session.clear_progress()


class _Display:
    """The output of a repeated command."""

    def __init__(self, *, is_live: bool) -> None:
        self._is_live = is_live
        self._shown: object = None

    def show(self, answer: Mapping[str, Any], text: str) -> None:
        """Show an answer. Without a terminal, skip it if it has not changed."""
        if self._is_live:
            clock = time.strftime("%H:%M:%S")
            click.echo(f"{_CLEAR}{clock}  (Ctrl-C ends)\n\n{text}", nl=False)
            return
        content = _without_times(answer)
        if content != self._shown:
            self._shown = content
            click.echo(text, nl=False)
            sys.stdout.flush()

    def show_error(self, text: str) -> None:
        """Print once why there is no answer."""
        if text != self._shown:
            self._shown = text
            print_note(f"ctdbctl: {text}")


def _without_times(answer: object) -> object:
    match answer:
        case Mapping():
            return {key: _without_times(value) for key, value in answer.items() if key not in _TIME_FIELDS}
        case list() | tuple():
            return [_without_times(each) for each in answer]
        case _:
            return answer

# SPDX-License-Identifier: GPL-3.0-or-later
"""`--watch`: repeat a command, and show its answer again whenever it has changed."""

from __future__ import annotations

import select
import sys
import time
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, Final, TypeVar

import click

from ctdbpy.cli.ctdbctl.framework.session import Session, terminal_width
from ctdbpy.errors import ClientError

INTERVAL_S: Final = 1.0

T = TypeVar("T", bound=Hashable)

#: Fields that change with time alone.
_CLOCKS: Final = frozenset({"seconds", "taken_back_s", "now", "now_at", "began"})
_CLEAR: Final = "\x1b[H\x1b[2J"


def repeat(session: Session, look: Callable[[], object]) -> int:
    """Call `poll` repeatedly until Ctrl-C. Its answers arrive through `session.watch`.

    On a terminal each answer replaces the one before. Elsewhere changed answers follow each other, in JSON
    one per line. If the daemon does not answer, the reason is printed in place of an answer.
    """
    page = _Page(is_live=terminal_width() is not None and not session.as_json and not session.only)
    session.watch = page.take
    session.is_compact = True
    _go_on(session, look, page.trouble)
    return 0


def follow(
    session: Session,
    look: Callable[[], Sequence[T]],
    tell: Callable[[Sequence[T]], object],
    known: Sequence[T],
) -> None:
    """Call `poll` repeatedly until Ctrl-C, and pass new entries to `on_new`."""
    session.is_compact = True
    seen = set(known)
    troubles: list[str] = []

    def look_again() -> None:
        nonlocal seen
        found = look()
        troubles.clear()
        if new := [each for each in found if each not in seen]:
            tell(new)
            sys.stdout.flush()
        seen = set(found)

    def trouble(text: str) -> None:
        if text not in troubles:
            troubles.append(text)
            click.echo(f"ctdbctl: {text}", err=True)

    _go_on(session, look_again, trouble)


def _go_on(session: Session, look: Callable[[], object], trouble: Callable[[str], None]) -> None:
    try:
        while True:
            began_s = time.monotonic()
            try:
                look()
            except ClientError as error:
                session.clear_progress()
                trouble(str(error))
            select.select([], [], [], max(0.1, INTERVAL_S - (time.monotonic() - began_s)))
    except KeyboardInterrupt:
        session.clear_progress()


class _Page:
    """The output of a repeated command."""

    def __init__(self, *, is_live: bool) -> None:
        self._is_live = is_live
        self._shown: object = None

    def take(self, answer: Mapping[str, Any], text: str) -> None:
        """Show an answer. Without a terminal, skip it if it has not changed."""
        if self._is_live:
            clock = time.strftime("%H:%M:%S")
            click.echo(f"{_CLEAR}{clock}  (Ctrl-C ends)\n\n{text}", nl=False)
            return
        facts = _without_clocks(answer)
        if facts != self._shown:
            self._shown = facts
            click.echo(text, nl=False)
            sys.stdout.flush()

    def trouble(self, text: str) -> None:
        """Print once why there is no answer."""
        if text != self._shown:
            self._shown = text
            click.echo(f"ctdbctl: {text}", err=True)


def _without_clocks(answer: object) -> object:
    match answer:
        case Mapping():
            return {key: _without_clocks(value) for key, value in answer.items() if key not in _CLOCKS}
        case list() | tuple():
            return [_without_clocks(each) for each in answer]
        case _:
            return answer

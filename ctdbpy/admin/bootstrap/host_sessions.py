# SPDX-License-Identifier: GPL-3.0-or-later
"""Carries the requests of `host_steps` to a host, and its replies back: one line of JSON each.

A command sends about ten requests to each host. One login and one start of Python serve them all.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from ctdbpy.errors import ClientError, CtdbpyError
from ctdbpy.programs import run_forked
from ctdbpy.system.ssh import Host, Session
from ctdbpy.waiting import readable

#: Longer than the time that a host gives its daemon to start.
_TIMEOUT_S: Final = 200.0
_EXIT_S: Final = 1.0

#: By address, the sessions that wait for a request. None outside `reused`.
_idle: dict[str, Session] | None = None


@contextmanager
def reused() -> Iterator[None]:
    """Within this block, each host's session stays open for the next request."""
    global _idle
    sessions = _idle = {}
    try:
        yield
    finally:
        _idle = None
        for session in sessions.values():
            _end(session)


def ask(address: str, request: dict[str, Any]) -> dict[str, Any]:
    """The host's reply. It has `problems` if the step has failed. Raises ClientError."""
    session = _take(address)
    try:
        session.send(json.dumps(request))
        reply = _receive(session)
    except BaseException:
        session.kill()
        raise
    if _idle is None or _idle.setdefault(address, session) is not session:
        _end(session)
    return reply


def answer(line: bytes, handle: Callable[[dict[str, Any]], dict[str, Any]]) -> str:
    """On the host: the reply to a request.

    Each runs in a process of its own, so none sees what an earlier one has cached about the host.
    """

    def main() -> int:
        try:
            reply = handle(json.loads(line))
        except CtdbpyError as error:
            reply = {"problems": [str(error)]}
        json.dump(reply, sys.stdout)
        return 0

    result = run_forked(main, timeout_s=None, title="a step")
    return json.dumps({"problems": [result.failure]}) if result.status else result.output


def _take(address: str) -> Session:
    if _idle and (session := _idle.pop(address, None)):
        if session.process.poll() is None:
            return session
        session.close()
    host = Host.at(address)
    return Session(host, host.ctdbctl("cluster", "new-host", "--lines"))


def _receive(session: Session) -> dict[str, Any]:
    deadline_s = time.monotonic() + _TIMEOUT_S
    while readable([session], deadline_s - time.monotonic()):
        try:
            lines = session.receive()
        except EOFError as error:
            raise ClientError(str(error) or "its ctdbctl has ended without an answer") from None
        for line in lines:
            with suppress(ValueError):  # The login may print lines of its own.
                if isinstance(reply := json.loads(line), dict):
                    return reply
    raise ClientError(f"no answer in {_TIMEOUT_S:g} s")


def _end(session: Session) -> None:
    session.close_input()
    session.wait(_EXIT_S)
    session.kill()

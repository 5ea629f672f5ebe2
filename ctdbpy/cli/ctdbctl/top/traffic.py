# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks for the busiest clients in a thread, because that takes seconds, and smbstatus may hang."""

from __future__ import annotations

import threading
from contextlib import closing
from typing import Final, Self

from ctdbpy.admin.commands import clients
from ctdbpy.admin.commands.answers import to_json_data
from ctdbpy.cli.ctdbctl.framework.commands import Answer
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.errors import ClientError

_CLIENTS_MAX: Final = 5
#: Each query starts processes on all nodes.
_PAUSE_S: Final = 3.0


class Traffic:
    """Polls while its block runs."""

    def __init__(self, session: Session, interval_s: float) -> None:
        self._session = Session(
            session.socket, session.timeout_s, api=session.api, credentials=session.credentials
        )
        self._pause_s = max(interval_s, _PAUSE_S)
        self._latest: Answer | None = None
        self._answered, self._ended = threading.Event(), threading.Event()

    def __enter__(self) -> Self:
        threading.Thread(target=self._poll, daemon=True).start()
        return self

    def __exit__(self, *_error: object) -> None:
        self._ended.set()

    def latest(self, wait_s: float = 0.0) -> Answer | None:
        """The last answer, as that of `ctdbctl clients`. wait_s: for the first one."""
        self._answered.wait(wait_s)
        return self._latest

    def _poll(self) -> None:
        with closing(self._session) as session:
            while not self._ended.is_set():
                try:
                    self._latest = to_json_data(session.run(clients.list_, busiest=True, limit=_CLIENTS_MAX))
                except ClientError:
                    self._latest = None
                self._answered.set()
                self._ended.wait(self._pause_s)

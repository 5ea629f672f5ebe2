# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs a query beside its caller, so that the waits for several node actions overlap."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

from ctdbpy.client.connection import Connection

R = TypeVar("R")


def start_query(connection: Connection, query: Callable[[Connection], R]) -> Future[R]:
    """Run a query in a thread, with a second connection to the same daemon.

    The query must change nothing, because the program does not wait for it when it is interrupted.
    """
    future: Future[R] = Future()

    def run() -> None:
        try:
            with Connection(connection.path, timeout_s=connection.timeout_s) as own:
                own.author = connection.author
                future.set_result(query(own))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, name="background query", daemon=True).start()
    return future

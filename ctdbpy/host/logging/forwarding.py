# SPDX-License-Identifier: GPL-3.0-or-later
"""How other processes of a node pass log records to its daemon.

A process connects to the daemon's log socket, sends one record as a JSON object, and closes the connection.
So it keeps no descriptor that a fork or a restart of the daemon could spoil. While the daemon is busy, the
records wait in the socket's backlog; a datagram socket holds only ten by default.
"""

from __future__ import annotations

import json
import logging
import socket
from pathlib import Path
from typing import Final

from ctdbpy.errors import ProtocolError
from ctdbpy.host.logging.lines import traceback_text

#: The daemon's logger for the records of other processes.
FORWARDED: Final = "ctdbpy.forwarded"
#: A longer text loses its end, and a longer traceback its beginning.
TEXT_CHARACTERS_MAX: Final = 5000
#: Enough for a text and a traceback with 12 bytes a character, and less than a socket's default buffer.
RECORD_BYTES_MAX: Final = 128 << 10


def send(path: Path, record: logging.LogRecord, text: str) -> None:
    """Send a record with `text` as its message, without waiting.

    Raises OSError if no daemon listens, or if its backlog is full.
    """
    fields = {
        "level": record.levelno,
        "text": text[:TEXT_CHARACTERS_MAX],
        "traceback": traceback_text(record)[-TEXT_CHARACTERS_MAX:],
    }
    with socket.socket(socket.AF_UNIX) as sender:
        sender.setblocking(False)
        sender.connect(str(path))
        sender.sendall(json.dumps(fields).encode(), socket.MSG_NOSIGNAL)


def decode(data: bytes) -> logging.LogRecord:
    """Return the record that a process has sent. Raises ProtocolError."""
    try:
        fields = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise ProtocolError(f"cannot read a log record: {error}") from None
    match fields:
        case {"level": int(level), "text": str(text), "traceback": str(trace)}:
            return logging.makeLogRecord(
                {"name": FORWARDED, "levelno": level, "msg": text, "exc_text": trace}
            )
        case _:
            raise ProtocolError("cannot read a log record: it needs a level, a text and a traceback")

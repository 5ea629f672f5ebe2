# SPDX-License-Identifier: GPL-3.0-or-later
"""SMB clients that behave like an application on Windows: a program on the lab's client host.

    python -m benchmarks.outages.writer SHARE USER PASSWORD FILE@ADDRESS[@new|@busy]...

Each client holds a session, and its file open for writing. Five times a second it saves a small file (open,
write, close), and appends a numbered record to the open file, which it flushes. It waits 60 s for an answer.
If its session ends, it connects again every 0.1 s, reopens the file, and repeats the record.
With `@new` it stands for clients that arrive: once a second it logs in, opens a file that all such clients
share, writes one record, and leaves. With `@busy` it pauses for only 20 ms.

The program prints a `Record` as a line of JSON for each one that the server has acknowledged. When its stdin
ends, it prints one for each unfinished record, and ends.
"""

from __future__ import annotations

import json
import os
import sys
import threading
import time
from collections.abc import Iterable
from contextlib import closing
from dataclasses import asdict, dataclass, field
from typing import Final

from impacket import nt_errors

from benchmarks.blocks import ATTEMPT, BLOCK_BYTES, block, spoilt
from ctdbpy.lab.clients import smb

COMMON_FILE: Final = "common"
_PAUSE_S: Final = 0.2
# A node that has just got the address may have missed the first SYN. The kernel repeats that after a second.
_RECONNECT_S: Final = 0.1
#: With these the server says that session or file are gone. Windows reconnects, as after a TCP reset.
_SESSION_GONE: Final = frozenset(
    {
        nt_errors.STATUS_USER_SESSION_DELETED,
        nt_errors.STATUS_NETWORK_SESSION_EXPIRED,
        nt_errors.STATUS_NETWORK_NAME_DELETED,
        nt_errors.STATUS_FILE_CLOSED,
    }
)
_printing: Final = threading.Lock()


@dataclass(slots=True)
class Record:
    """What it took to write one record. Times are those of the monotonic clock, which all hosts share.

    attempt: part of the record's content, so that a late write of an earlier attempt is seen. errors: why the
    application would have seen an error; that is a refused request, or 60 s without success.
    """

    file: str
    number: int
    began_s: float
    ended_s: float = 0.0
    attempt: int = 0
    is_acknowledged: bool = False
    sessions_lost: int = 0
    errors: list[str] = field(default_factory=list)

    @property
    def wait_s(self) -> float:
        return self.ended_s - self.began_s


def damaged(records: Iterable[Record], data: bytes) -> list[tuple[int, bool]]:
    """Compare one client's records with its file: see `blocks.spoilt`."""
    attempts = b"".join(ATTEMPT.pack(each.attempt) for each in records if each.is_acknowledged)
    return list(spoilt(data, attempts))


class Client:
    """One client, its session and its file."""

    pause_s = _PAUSE_S

    def __init__(self, file: str, address: str, share: str, user: str, password: str) -> None:
        self._login = (address, share, user, password)
        self._connection: smb.SmbConnection | None = None
        self._previous_session = 0
        self._handle = b""
        self.record = Record(file, 0, time.monotonic())

    def run(self) -> None:
        """Write records until the program ends."""
        while True:
            while not self._try_to_write():
                self.record.attempt += 1
                time.sleep(_RECONNECT_S)
            with _printing:
                self.record.is_acknowledged = True
                _report(self.record)
                self.record = Record(
                    self.record.file, self.record.number + 1, time.monotonic() + self.pause_s
                )
            time.sleep(self.pause_s)

    def _try_to_write(self) -> bool:
        try:
            self._write()
        except smb.SmbError as refusal:
            if refusal.status in _SESSION_GONE:
                self._lose_session()
            elif str(refusal) not in self.record.errors:
                self.record.errors.append(str(refusal))
        except OSError:
            self._lose_session()
        else:
            return True
        return False

    def _write(self) -> None:
        if self._connection is None:
            self._connection = smb.SmbConnection(
                *self._login, connect_timeout_s=_RECONNECT_S, previous=self._previous_session
            )
        ask, record = self._connection.call, self.record
        if not self._handle:
            opening = smb.create(record.file, smb.READ_AND_WRITE, smb.OPEN_IF, sharing=smb.SHARE_READ)
            self._handle = ask(opening).handle
        data = block(record.number, record.attempt)
        small = ask(smb.create(f"{record.file}.last", smb.READ_AND_WRITE, smb.OVERWRITE_IF)).handle
        ask(smb.write(small, 0, data))
        ask(smb.close(small))
        ask(smb.write(self._handle, record.number * BLOCK_BYTES, data))
        ask(smb.flush(self._handle))

    def _lose_session(self) -> None:
        if self._connection is not None:
            self.record.sessions_lost += 1
            self._previous_session = self._connection.session
            self._connection.close()
            self._connection, self._handle = None, b""


class BusyClient(Client):
    """It notices short outages, too."""

    pause_s = 0.02


class NewClients(Client):
    """A session for each record. None of them counts as lost."""

    pause_s = 1.0

    def _write(self) -> None:
        login = smb.SmbConnection(*self._login, connect_timeout_s=_RECONNECT_S)
        with closing(login):
            ask, record = login.call, self.record
            ask(smb.close(ask(smb.create(COMMON_FILE, smb.READ_AND_WRITE, smb.OPEN_IF)).handle))
            handle = ask(smb.create(record.file, smb.READ_AND_WRITE, smb.OPEN_IF)).handle
            ask(smb.write(handle, record.number * BLOCK_BYTES, block(record.number, record.attempt)))
            ask(smb.flush(handle))


def _report(record: Record) -> None:
    record.ended_s = time.monotonic()
    if record.wait_s >= smb.RESPONSE_TIMEOUT_S:
        record.errors.append(f"no success within {smb.RESPONSE_TIMEOUT_S:g} s")
    print(json.dumps(asdict(record)), flush=True)


def _end_by_failure(failure: threading.ExceptHookArgs) -> None:
    """A client that has crashed must not look like one that waits."""
    threading.__excepthook__(failure)
    os._exit(1)


def main() -> None:
    """Run the clients that the command line names."""
    share, user, password, *wanted = sys.argv[1:]
    kinds = {"": Client, "new": NewClients, "busy": BusyClient}
    clients = [
        kinds["".join(kind)](file, address, share, user, password)
        for file, address, *kind in (each.split("@") for each in wanted)
    ]
    threading.excepthook = _end_by_failure
    for client in clients:
        threading.Thread(target=client.run, daemon=True).start()
    sys.stdin.read()
    _printing.acquire()
    for client in clients:
        _report(client.record)


if __name__ == "__main__":
    main()

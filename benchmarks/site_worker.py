# SPDX-License-Identifier: GPL-3.0-or-later
"""A program on a node for `site_questions`: it reads an order per line and answers each, as JSON."""

from __future__ import annotations

import json
import select
import sys
import time
from collections.abc import Sequence
from typing import Any

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import attach, open_file
from ctdbpy.client.records import locked
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import ClientError, LabError
from ctdbpy.lab.clients import smb
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.records import RecordHeader

LIST_DIRECTORY = 0x1
PAUSE_S = 0.005
HOLD_LIMIT_S = 300.0
#: Twice the time after which Debian's daemon takes a node for dead.
RECORD_LIMIT_S = 60.0


class Worker:
    """Each order calls the method of the same name. Orders that repeat their work end with `stop`."""

    def __init__(self) -> None:
        self._smb: smb.SmbConnection | None = None
        self._handle = b""

    def append(self, name: str, tag: str, count: int, limit_s: float, pause_s: float = 0.0) -> dict[str, Any]:
        """Add words to a list, each in a transaction. Returns how long the acknowledged ones took."""
        took_s, failed, until_s = {}, 0, time.monotonic() + limit_s
        for number in range(count):
            if _is_told(pause_s) or (began_s := time.monotonic()) > until_s:
                break
            try:
                with Connection() as connection:
                    database = attach(connection, name, DbFlag.PERSISTENT)
                    with Transaction(connection, database) as transaction:
                        words = transaction.fetch(b"words") or b""
                        transaction.store(b"words", words + f" {tag}{number}".encode())
            except ClientError:
                failed += 1
            else:
                took_s[f"{tag}{number}"] = time.monotonic() - began_s
        return {"took_s": took_s, "failed": failed}

    def hold(self, name: str) -> dict[str, Any]:
        """Begin a transaction, say so, and commit it only after `stop`."""
        try:
            with Connection() as connection:
                database = attach(connection, name, DbFlag.PERSISTENT)
                with Transaction(connection, database) as transaction:
                    transaction.store(b"copy", transaction.fetch(b"words") or b"")
                    print("{}", flush=True)
                    _is_told(HOLD_LIMIT_S)
        except ClientError:
            return {"is_committed": False}
        return {"is_committed": True}

    def words(self, name: str) -> dict[str, Any]:
        """The list that `append` has made."""
        with Connection() as connection:
            database = attach(connection, name, DbFlag.PERSISTENT)
            with Transaction(connection, database) as transaction:
                return {"words": (transaction.fetch(b"words") or b"").decode().split()}

    def change(self, key: str, *, repeats: bool = False, pause_s: float = PAUSE_S) -> dict[str, Any]:
        """Add one to the counter in a volatile record. Returns the last value and the longest wait."""
        longest_s = 0.0
        with Connection(timeout_s=RECORD_LIMIT_S) as connection:
            database = attach(connection, "sites.tdb", DbFlag(0))
            with open_file(connection, database) as tdb:
                while True:
                    began_s = time.monotonic()
                    with locked(connection, tdb, database, key.encode()) as record:
                        value = int(record.value or b"0") + 1
                        record.store(b"%d" % value)
                    longest_s = max(longest_s, time.monotonic() - began_s)
                    if not repeats or _is_told(pause_s):
                        return {"value": value, "longest_s": longest_s}

    def wait_for(self, key: str) -> dict[str, Any]:
        """Like one `change`, but the wait counts as endless if the record does not come in time."""
        began_s = time.monotonic()
        try:
            return self.change(key)
        except ClientError:
            if time.monotonic() - began_s < RECORD_LIMIT_S:
                raise
            return {"longest_s": float("inf")}

    def log_in(self, address: str, login: Sequence[str]) -> dict[str, Any]:
        """Try once to log in to smbd."""
        try:
            smb.SmbConnection(address, "share", *login).close()
        except LabError:
            return {"works": False}
        return {"works": True}

    def open(self, address: str, login: Sequence[str]) -> dict[str, Any]:
        """Open the file for `lock`."""
        self._smb = smb.SmbConnection(address, "share", *login)
        self._handle = self._smb.call(smb.create("both", smb.READ_AND_WRITE, smb.OPEN_IF)).handle
        return {}

    def open_files(
        self, names: Sequence[str], seconds: float = 0.0, *, leased: bool = False
    ) -> dict[str, Any]:
        """Open and close each file, and repeat that for so many seconds."""
        assert self._smb is not None, "open comes first"
        took_ms: list[float] = []
        until_s = time.monotonic() + seconds
        while not took_ms or time.monotonic() < until_s:
            for name in names:
                began_s = time.monotonic()
                opened = self._smb.call(smb.create(name, smb.READ_AND_WRITE, smb.OPEN_IF, leased=leased))
                self._smb.call(smb.close(opened.handle))
                took_ms.append(1000 * (time.monotonic() - began_s))
        return {"took_ms": took_ms}

    def list_share(self, *, repeats: bool = False) -> dict[str, Any]:
        """List the share's top directory."""
        assert self._smb is not None, "open comes first"
        took_ms: list[float] = []
        while not took_ms or (repeats and not _is_told(PAUSE_S)):
            began_s = time.monotonic()
            handle = self._smb.call(smb.create("", LIST_DIRECTORY, smb.OPEN, smb.DIRECTORY)).handle
            self._smb.call(smb.list_directory(handle, first=True))
            self._smb.call(smb.close(handle))
            took_ms.append(1000 * (time.monotonic() - began_s))
        return {"took_ms": took_ms}

    def write(self) -> dict[str, Any]:
        """Write the byte that `lock` locks."""
        assert self._smb is not None, "open comes first"
        try:
            return {"status": self._smb.call(smb.write(self._handle, 0, b"x")).status}
        except smb.SmbError as error:
            return {"status": error.status}

    def owned(self, name: str) -> dict[str, Any]:
        """The number of records in a volatile database that have this node as their dmaster."""
        with Connection() as connection, open_file(connection, attach(connection, name, DbFlag(0))) as tdb:
            dmasters = [RecordHeader.unpack(record).dmaster for _key, record in tdb.traverse()]
            return {"records": dmasters.count(connection.pnn)}

    def lock(self, flags: int) -> dict[str, Any]:
        """Lock or unlock the file's first byte."""
        assert self._smb is not None, "open comes first"
        began_s = time.monotonic()
        self._smb.send(smb.lock(self._handle, 0, 1, flags))
        while not (answers := list(self._smb.receive())):
            pass
        ended_s = time.monotonic()
        return {"status": answers[0].status, "took_s": ended_s - began_s, "ended_s": ended_s}


def _is_told(wait_s: float) -> bool:
    return bool(select.select([sys.stdin], [], [], wait_s)[0])


def main() -> None:
    """Carry out orders until stdin ends."""
    worker = Worker()
    # Without a buffer, so that `_is_told` sees each order that is not read yet.
    with open(sys.stdin.fileno(), "rb", buffering=0) as orders:
        for line in orders:
            order = json.loads(line)
            if (name := order.pop("do")) != "stop":
                print(json.dumps(getattr(worker, name)(**order)), flush=True)


if __name__ == "__main__":
    main()

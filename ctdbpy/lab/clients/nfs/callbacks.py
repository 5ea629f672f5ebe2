# SPDX-License-Identifier: GPL-3.0-or-later
"""What servers call on an NFSv3 client's host: its port mapper, status monitor and lock manager.

Source: RFC 1833 (port mapper); X/Open XNFS, chapters 10 and 11 (NLM, NSM).
"""

from __future__ import annotations

import selectors
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple, cast

from ctdbpy.errors import ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.wire.xdr import XdrReader, opaque, uint

_PORT: Final = 4045
_GETPORT, _SM_NOTIFY, _GRANTED, _GRANTED_MSG = 3, 6, 5, 10
_READ_TIMEOUT_S: Final = 1.0


class Notice(NamedTuple):
    """An SM_NOTIFY: the server `name` has restarted."""

    name: str
    state: int
    sender: str


class CallbackServer:
    """Answers by UDP and TCP at an address, in a thread. `on_granted` gets the caller's address."""

    def __init__(
        self,
        address: str,
        on_notice: Callable[[Notice], None],
        on_granted: Callable[[str], None] = lambda _sender: None,
    ) -> None:
        self._address = address
        self._on_notice = on_notice
        self._on_granted = on_granted
        self._selector = selectors.DefaultSelector()
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        for port in (oncrpc.PORTMAPPER_PORT, _PORT):
            datagrams = socket.socket(family, socket.SOCK_DGRAM)
            datagrams.bind((address, port))
            self._selector.register(datagrams, selectors.EVENT_READ, self._read_datagram)
            listener = socket.create_server((address, port), family=family)
            self._selector.register(listener, selectors.EVENT_READ, self._accept)
        self._stop, stopped = socket.socketpair()
        self._selector.register(stopped, selectors.EVENT_READ)
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._stop.close()
        self._thread.join()
        for key in self._selector.get_map().values():
            cast(socket.socket, key.fileobj).close()
        self._selector.close()

    def _serve(self) -> None:
        while True:
            for key, _events in self._selector.select():
                if key.data is None:
                    return
                with suppress(OSError, ServiceError):
                    key.data(key.fileobj)

    def _read_datagram(self, datagrams: socket.socket) -> None:
        data, sender = datagrams.recvfrom(1 << 16)
        datagrams.sendto(self._answer(data, sender[0]), sender)

    def _accept(self, listener: socket.socket) -> None:
        self._selector.register(listener.accept()[0], selectors.EVENT_READ, self._read_record)

    def _read_record(self, connection: socket.socket) -> None:
        try:
            data = oncrpc.read_record(connection, time.monotonic() + _READ_TIMEOUT_S)
            connection.sendall(oncrpc.record(self._answer(data, connection.getpeername()[0])))
        except (OSError, ServiceError):
            self._selector.unregister(connection)
            connection.close()

    def _answer(self, data: bytes, sender: str) -> bytes:
        call = XdrReader(data)
        xid, _kind, _rpc, program, version, procedure = (call.uint() for _ in range(6))
        for _ in ("credential", "verifier"):
            call.uint()
            call.opaque()
        result = b""
        if (program, procedure) == (oncrpc.PORTMAPPER, _GETPORT):
            port = _PORT if call.uint() in (oncrpc.STATUS, oncrpc.LOCK_MANAGER) else 0
            universal = f"{self._address}.{port >> 8}.{port & 255}" if port else ""
            result = uint(port) if version == 2 else opaque(universal.encode())
        elif (program, procedure) == (oncrpc.STATUS, _SM_NOTIFY):
            self._on_notice(Notice(call.opaque().decode(errors="replace"), call.uint(), sender))
        elif program == oncrpc.LOCK_MANAGER and procedure in (_GRANTED, _GRANTED_MSG):
            result = opaque(call.opaque()) + uint(0) if procedure == _GRANTED else b""
            self._on_granted(sender)
        return oncrpc.encode_empty_reply(xid) + result

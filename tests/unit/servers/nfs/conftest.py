# SPDX-License-Identifier: GPL-3.0-or-later
"""A D-Bus of the test's own, on which a thread answers in NFS-Ganesha's name."""

from __future__ import annotations

import socket
import subprocess
import threading
import uuid
from contextlib import suppress

import pytest
from jeepney import HeaderFields, MessageType, new_error, new_method_return
from jeepney.io.blocking import open_dbus_connection

from ctdbpy.servers.nfs.servers.ganesha_dbus import BUS_NAME

CONFIGURATION = """<busconfig><listen>unix:abstract=%s</listen><policy context="default">
<allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>"""


class StubGanesha:
    """methods: each returns the signature and the body of its reply, or None if it hangs."""

    def __init__(self, daemon, address):
        self.daemon = daemon
        self.methods = {
            "grace": lambda _argument: ("bs", (True, "OK")),
            "ShowExports": lambda: ("(tt)a(qs)", ((0, 0), [])),
        }
        self._calls = []
        self._connection = open_dbus_connection(address, auth_timeout=30)
        self._connection.bus_proxy.RequestName(BUS_NAME)
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def arguments(self, method):
        """The first argument of each call of a method."""
        return [body[0] for name, body in self._calls if name == method]

    def leave(self):
        with suppress(OSError):
            self._connection.sock.shutdown(socket.SHUT_RDWR)
        self._thread.join()

    def _serve(self):
        with self._connection as connection, suppress(OSError):
            while call := connection.receive():
                if call.header.message_type is not MessageType.method_call:
                    continue
                name = call.header.fields[HeaderFields.member]
                self._calls.append((name, call.body))
                if name not in self.methods:
                    connection.send(new_error(call, "org.freedesktop.DBus.Error.Failed", "s", ("refused",)))
                elif reply := self.methods[name](*call.body):
                    connection.send(new_method_return(call, *reply))


@pytest.fixture
def bus(tmp_path, monkeypatch):
    file = tmp_path / "bus.conf"
    file.write_text(CONFIGURATION % uuid.uuid4())
    argv = ["setpriv", "--pdeathsig", "KILL", "dbus-daemon", f"--config-file={file}", "--print-address"]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as daemon:
        try:
            address = daemon.stdout.readline().strip()
            monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", address)
            server = StubGanesha(daemon, address)
            yield server
            server.leave()
        finally:
            daemon.kill()

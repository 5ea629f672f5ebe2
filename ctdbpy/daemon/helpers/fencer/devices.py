# SPDX-License-Identifier: GPL-3.0-or-later
"""The built-in devices: how each is reached, and the protocol that it speaks."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.files import read_secret
from ctdbpy.daemon.helpers.fencer import ipmi, snmp
from ctdbpy.daemon.helpers.fencer.ciphers import AesCbc
from ctdbpy.daemon.helpers.fencer.device_protocol import DeviceError, PowerDevice
from ctdbpy.daemon.helpers.fencer.ipc import Device
from ctdbpy.errors import ConfigError, HostError

#: A longer file is an error: no secret is that long.
_SECRET_BYTES_MAX: Final = 256


class NetworkDevice:
    """A device that is reached over UDP.

    The socket for the next exchange is opened in advance, because opening one needs kernel memory.
    """

    def __init__(self, device: Device, cipher: Callable[[], AesCbc]) -> None:
        self._device = device
        self._cipher = cipher
        self._request_ids = count(1)
        self._secrets: dict[str, bytes] = {}
        self._secret_error = self.read_secrets()
        self._options = dict(device.options)
        port = int(self._options.get("port") or (ipmi.PORT if device.kind == "ipmi" else snmp.PORT))
        self._address = (device.target, port)
        self.socket = self._new_socket()

    def read_secrets(self) -> str:
        """Read the secrets again. Returns why that is not possible, "" if it is."""
        self._secret_error = ""
        for name, path in self._device.secrets:
            try:
                line = read_secret(Path(path), f"its {name}")
            except ConfigError as error:
                self._secret_error = str(error)
                continue
            if len(line) > _SECRET_BYTES_MAX:
                self._secret_error = (
                    f"cannot use its {name}: '{path}' has more than {_SECRET_BYTES_MAX} bytes"
                )
                continue
            self._secrets[name] = line
        return self._secret_error

    def connect(self) -> None:
        """Receive from this device only, and drop what it has sent before. Raises DeviceError."""
        try:
            self.socket.connect(self._address)
            while True:
                self.socket.recv(1)
        except BlockingIOError:
            pass
        except OSError as error:
            raise DeviceError(f"it cannot be reached: {error.strerror}") from None

    def change_port(self) -> None:
        """Switch to a new socket: some BMCs identify a session by its port, even after logout.

        If the kernel has no memory for one, the old socket stays. Most controllers do not mind.
        """
        with suppress(OSError):
            old, self.socket = self.socket, self._new_socket()
            old.close()

    def new_session(self) -> PowerDevice:
        """Create the protocol object for one exchange. Raises DeviceError if secrets are missing."""
        options = self._options
        if len(self._secrets) < len(self._device.secrets):
            raise DeviceError(self._secret_error)
        if self._device.kind == "ipmi":
            try:
                cipher = self._cipher()
            except HostError as error:
                raise DeviceError(str(error)) from None
            privilege = ipmi.PRIVILEGES[options.get("privilege", "administrator")]
            key = ipmi.read_key(self._secrets.get("key", b""))
            return ipmi.Bmc(options["username"], self._secrets["password"], privilege, cipher, key)
        return snmp.Outlet(
            self._secrets["community"],
            status=options["status"],
            control=options["control"],
            is_off=int(options["is_off"]),
            turn_off=int(options["turn_off"]),
            turn_on=int(options["turn_on"]),
            _request_ids=self._request_ids,
        )

    def _new_socket(self) -> socket.socket:
        family = socket.AF_INET6 if ":" in self._device.target else socket.AF_INET
        return socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)

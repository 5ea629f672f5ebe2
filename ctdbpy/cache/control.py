# SPDX-License-Identifier: GPL-3.0-or-later
"""A mount's control socket. A request is one line of JSON, and so is each reply."""

from __future__ import annotations

import hashlib
import json
import os
import socket
import threading
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from ctdbpy.errors import ServiceError

Message = dict[str, Any]
Replies = Generator[Message, None, None]

_IDLE_TIMEOUT_S: Final = 30.0
_LINE_BYTES_MAX: Final = 1 << 22
_SOCKET_PATH_MAX: Final = 107
_CLIENTS_MAX: Final = 32


def socket_path(mount_point: str) -> Path:
    """The control socket of a mount."""
    directory = Path(os.environ.get("CTDBPY_CACHE_RUN", "/run/ctdbpy-cache"))
    path = directory / f"{quote(os.fsencode(mount_point), safe='')}.socket"
    if len(bytes(path)) <= _SOCKET_PATH_MAX:
        return path
    return directory / f"{hashlib.sha256(os.fsencode(mount_point)).hexdigest()[:32]}.socket"


def locate(path: str) -> tuple[str, str]:
    """The mount point that holds `path`, and the rest of the path. Raises ServiceError."""
    resolved = Path(os.path.realpath(path))
    for mount_point in (resolved, *resolved.parents):
        if os.path.exists(socket_path(str(mount_point))):
            return str(mount_point), "/".join(resolved.relative_to(mount_point).parts)
    raise ServiceError(f"cannot ask the cache at '{path}': is it mounted by ctdbpy-cache, and are you root?")


def send_request(mount_point: str, **request: object) -> Iterator[Message]:
    """Yield a mount's replies to a request. An empty request asks for its status. Raises ServiceError."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            connection.settimeout(_IDLE_TIMEOUT_S)
            connection.connect(str(socket_path(mount_point)))
            if request:
                connection.sendall(json.dumps(request).encode() + b"\n")
            connection.shutdown(socket.SHUT_WR)
            with connection.makefile("rb") as lines:
                while (line := lines.readline(_LINE_BYTES_MAX)) != b"\n":
                    if not line:
                        raise ServiceError(f"cannot ask the cache at '{mount_point}': it has ended")
                    answer = json.loads(line)
                    if "error" in answer:
                        raise ServiceError(answer["error"])
                    yield answer
    except (OSError, ValueError) as error:
        raise ServiceError(f"cannot ask the cache at '{mount_point}': {error} (does it still run?)") from None


class Listener:
    """Serves each client in a thread of its own. Only root can connect. Raises ServiceError."""

    def __init__(self, mount_point: str, handler: Callable[[Message], Replies]) -> None:
        self._path = socket_path(mount_point)
        self._handler = handler
        self._slots = threading.Semaphore(_CLIENTS_MAX)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        old_umask = os.umask(0o077)
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            self._path.unlink(missing_ok=True)
            self._socket.bind(str(self._path))
            self._socket.listen()
        except OSError as error:
            self._socket.close()
            raise ServiceError(f"cannot listen on '{self._path}': {error}") from None
        finally:
            os.umask(old_umask)

    def fileno(self) -> int:
        """Readable when a client is waiting for `accept`."""
        return self._socket.fileno()

    def accept(self) -> None:
        """Accept one client."""
        with suppress(OSError):
            client, _address = self._socket.accept()
            if self._slots.acquire(blocking=False):
                threading.Thread(target=self._serve_client, args=(client,), daemon=True).start()
                return
            with client:
                _send(client, {"error": f"cannot take more than {_CLIENTS_MAX} commands at a time"})

    def close(self) -> None:
        """Stop accepting clients."""
        self._path.unlink(missing_ok=True)
        self._socket.close()

    def _serve_client(self, client: socket.socket) -> None:
        with suppress(OSError), client, client.makefile("rb") as lines:
            try:
                client.settimeout(_IDLE_TIMEOUT_S)
                with closing(self._handler(json.loads(lines.readline(_LINE_BYTES_MAX) or "{}"))) as answers:
                    for answer in answers:
                        _send(client, answer)
                client.sendall(b"\n")
            except (ServiceError, ValueError, OSError) as error:
                _send(client, {"error": str(error)})
            finally:
                self._slots.release()


def _send(client: socket.socket, message: Message) -> None:
    client.sendall(json.dumps(message).encode() + b"\n")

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
Answers = Generator[Message, None, None]

_SILENCE_LIMIT_S: Final = 30.0
_LINE_BYTES_MAX: Final = 1 << 22
_SOCKET_PATH_MAX: Final = 107
_CALLERS_MAX: Final = 32


def socket_of(place: str) -> Path:
    """The control socket of a mount."""
    directory = Path(os.environ.get("CTDBPY_CACHE_RUN", "/run/ctdbpy-cache"))
    path = directory / f"{quote(os.fsencode(place), safe='')}.socket"
    if len(bytes(path)) <= _SOCKET_PATH_MAX:
        return path
    return directory / f"{hashlib.sha256(os.fsencode(place)).hexdigest()[:32]}.socket"


def locate(path: str) -> tuple[str, str]:
    """The mount point that holds `path`, and the rest of the path. Raises ServiceError."""
    whole = Path(os.path.realpath(path))
    for place in (whole, *whole.parents):
        if os.path.exists(socket_of(str(place))):
            return str(place), "/".join(whole.relative_to(place).parts)
    raise ServiceError(f"cannot ask the cache at '{path}': is it mounted by ctdbpy-cache, and are you root?")


def ask(place: str, **request: object) -> Iterator[Message]:
    """Yield a mount's replies to a request. An empty request asks for its status. Raises ServiceError."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as asking:
            asking.settimeout(_SILENCE_LIMIT_S)
            asking.connect(str(socket_of(place)))
            if request:
                asking.sendall(json.dumps(request).encode() + b"\n")
            asking.shutdown(socket.SHUT_WR)
            with asking.makefile("rb") as lines:
                while (line := lines.readline(_LINE_BYTES_MAX)) != b"\n":
                    if not line:
                        raise ServiceError(f"cannot ask the cache at '{place}': it has ended")
                    answer = json.loads(line)
                    if "error" in answer:
                        raise ServiceError(answer["error"])
                    yield answer
    except (OSError, ValueError) as error:
        raise ServiceError(f"cannot ask the cache at '{place}': {error} (does it still run?)") from None


class Listener:
    """Serves each client in a thread of its own. Only root can connect. Raises ServiceError."""

    def __init__(self, place: str, answer: Callable[[Message], Answers]) -> None:
        self._path = socket_of(place)
        self._answer = answer
        self._room = threading.Semaphore(_CALLERS_MAX)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        before = os.umask(0o077)
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            self._path.unlink(missing_ok=True)
            self._socket.bind(str(self._path))
            self._socket.listen()
        except OSError as error:
            self._socket.close()
            raise ServiceError(f"cannot listen on '{self._path}': {error}") from None
        finally:
            os.umask(before)

    def fileno(self) -> int:
        """Readable when a client is waiting for `accept`."""
        return self._socket.fileno()

    def accept(self) -> None:
        """Accept one client."""
        with suppress(OSError):
            caller, _address = self._socket.accept()
            if self._room.acquire(blocking=False):
                threading.Thread(target=self._talk, args=(caller,), daemon=True).start()
                return
            with caller:
                _send(caller, {"error": f"cannot take more than {_CALLERS_MAX} commands at a time"})

    def close(self) -> None:
        """Stop accepting clients."""
        self._path.unlink(missing_ok=True)
        self._socket.close()

    def _talk(self, caller: socket.socket) -> None:
        with suppress(OSError), caller, caller.makefile("rb") as lines:
            try:
                caller.settimeout(_SILENCE_LIMIT_S)
                with closing(self._answer(json.loads(lines.readline(_LINE_BYTES_MAX) or "{}"))) as answers:
                    for answer in answers:
                        _send(caller, answer)
                caller.sendall(b"\n")
            except (ServiceError, ValueError) as error:
                _send(caller, {"error": str(error)})
            finally:
                self._room.release()


def _send(caller: socket.socket, message: Message) -> None:
    caller.sendall(json.dumps(message).encode() + b"\n")

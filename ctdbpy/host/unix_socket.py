# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's listening Unix socket, and the credentials of the processes that connect to it."""

from __future__ import annotations

import errno
import os
import socket
import stat
import struct
from dataclasses import dataclass
from pathlib import Path

from ctdbpy.errors import HostError
from ctdbpy.host.process.descriptions import describe_process

PATH_BYTES_MAX = 107
"""The kernel's limit for the path of a Unix socket, without the terminating NUL."""

BACKLOG = 1024
"""Many smbd processes may connect in one burst; the kernel cuts this to net.core.somaxconn."""

PROBE_TIMEOUT_S = 2.0

_CREDENTIALS = struct.Struct("iII")


@dataclass(frozen=True, slots=True)
class PeerCredentials:
    """The process and user that connected, as the kernel saw them. The pid 0 means another namespace."""

    pid: int
    uid: int
    gid: int

    def is_trusted(self) -> bool:
        """True if this client may command the daemon: it runs as root or as the daemon's own user."""
        return self.uid in (0, os.geteuid())

    def __str__(self) -> str:
        return f"{describe_process(self.pid)} of uid {self.uid}"


class ListeningSocket:
    """The socket to which clients connect. It is non-blocking.

    note: a log line if a stale socket of an earlier daemon was removed; else None.
    """

    def __init__(self, listener: socket.socket, path: Path, note: str | None) -> None:
        self.socket = listener
        self.path = path
        self.note = note
        self._pid = os.getpid()
        self._status = path.lstat()

    @classmethod
    def listen(cls, path: Path, *, mode: int = 0o600) -> ListeningSocket:
        """Bind and listen. A socket that an earlier daemon has left behind is removed first.

        This changes the umask for a moment, so call it before other threads create files. Raises HostError if
        a daemon answers at `path` (the text names it), if something else is there, or if the path is too
        long.
        """
        length = len(os.fsencode(path))
        if length > PATH_BYTES_MAX:
            raise HostError(
                f"cannot listen on '{path}': the path has {length} bytes, the kernel allows "
                f"{PATH_BYTES_MAX}; choose a shorter one"
            )
        note = _remove_stale_socket(path)
        listener = socket.socket(
            socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC
        )
        try:
            _bind(listener, path, mode)
            # From here on the path is ours, so it has to be removed after an error.
            result = cls(listener, path, note)
        except OSError as error:
            listener.close()
            raise HostError(f"cannot listen on '{path}': {_explain_bind_error(error, path)}") from error
        try:
            listener.listen(BACKLOG)
        except OSError as error:
            result.close()
            raise HostError(f"cannot listen on '{path}': {error.strerror}") from error
        return result

    def close(self) -> None:
        """Stop listening, and remove the path if it is still ours. In a forked child, only close the copy."""
        self.socket.close()
        if os.getpid() != self._pid:
            return
        try:
            if os.path.samestat(self.path.lstat(), self._status):
                self.path.unlink()
        except FileNotFoundError:
            pass


def symlink_socket(path: Path, other: Path) -> str | None:
    """Link another path to a socket. Returns why that failed, or None. Keeps a socket that is there."""
    try:
        if other.is_socket() and not other.is_symlink():
            return f"'{other}' is another program's socket; programs that look there do not find '{path}'"
        other.parent.mkdir(parents=True, exist_ok=True)
        other.unlink(missing_ok=True)
        other.symlink_to(path)
    except OSError as error:
        return f"cannot link '{other}' to '{path}': {error.strerror}"
    return None


def peer_credentials(connection: socket.socket) -> PeerCredentials:
    """Return the credentials of the process at the other end of a connected Unix socket."""
    raw = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return PeerCredentials(*_CREDENTIALS.unpack(raw))


def _bind(listener: socket.socket, path: Path, mode: int) -> None:
    # The umask sets the mode at creation. With a chmod afterwards, others could connect in between.
    old_umask = os.umask(0o777 & ~mode)
    try:
        listener.bind(str(path))
    finally:
        os.umask(old_umask)


def _remove_stale_socket(path: Path) -> str | None:
    """Remove a stale socket, and return a log line. Raises HostError for anything else at `path`."""
    try:
        status = path.lstat()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise HostError(f"cannot listen on '{path}': {error.strerror}") from error
    if not stat.S_ISSOCK(status.st_mode):
        raise HostError(f"cannot listen on '{path}': it exists and is not a socket; move it away")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC) as probe:
        probe.settimeout(PROBE_TIMEOUT_S)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError:
            path.unlink(missing_ok=True)
            return f"the socket '{path}' was left behind, nobody answers there; removed"
        except FileNotFoundError:
            return None
        except (TimeoutError, BlockingIOError) as error:
            raise HostError(
                f"cannot listen on '{path}': a daemon listens there but does not answer; stop it first"
            ) from error
        except OSError as error:
            raise HostError(
                f"cannot listen on '{path}': the socket there cannot be tried: {error.strerror}"
            ) from error
        raise HostError(
            f"cannot listen on '{path}': {describe_process(peer_credentials(probe).pid)} answers there; "
            "a daemon is running already, stop it first"
        )


def _explain_bind_error(error: OSError, path: Path) -> str:
    match error.errno:
        case errno.ENOENT:
            return f"the directory '{path.parent}' does not exist"
        case errno.EADDRINUSE:
            return "another daemon was quicker to create it"
        case _:
            return error.strerror or str(error)

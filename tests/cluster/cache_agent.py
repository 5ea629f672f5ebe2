# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes system calls on request: `cache_agent.py DIRECTORY PORT [--nfs]`.

A request is a line of JSON: a user, and calls that are made in a row. The reply has their results. It ends
with the name of the first error. This program needs only the standard library.
"""

from __future__ import annotations

import errno
import json
import os
import socket
import stat
import sys
import zlib
from collections.abc import Callable
from typing import Any, Final

_FLAGS: Final = {
    "r": os.O_RDONLY,
    "r+": os.O_RDWR | os.O_CREAT,
    "w": os.O_RDWR | os.O_CREAT | os.O_TRUNC,
    "a": os.O_WRONLY | os.O_CREAT | os.O_APPEND,
}
_BLOCK: Final = 64 << 10
_IS_NFS: Final = "--nfs" in sys.argv
_open_files: dict[str, int] = {}


def hold(slot: str, path: str, mode: str) -> None:
    if _IS_NFS and mode == "w":  # Linux 6.1 ignores O_TRUNC if it takes the name for absent
        os.path.exists(path)
    _open_files[slot] = os.open(path, _FLAGS[mode], 0o666)


def descriptor(slot: str) -> int:
    """While a file is open for writing, Linux's NFS client keeps its pages whatever other hosts write."""
    if _IS_NFS:
        os.fstat(_open_files[slot])
        os.posix_fadvise(_open_files[slot], 0, 0, os.POSIX_FADV_DONTNEED)
    return _open_files[slot]


def pread(slot: str) -> str:
    file = descriptor(slot)
    data = os.pread(file, _BLOCK, 0)
    while len(data) % _BLOCK == 0 and (more := os.pread(file, _BLOCK, len(data))):
        data += more
    return summary(data)


def summary(data: bytes) -> str:
    return f"{len(data)} bytes, checksum {zlib.crc32(data):x}"


def pwrite(slot: str, offset: int, text: str, count: int) -> None:
    os.pwrite(descriptor(slot), text.encode() * count, offset)
    os.fsync(_open_files[slot])


def read(path: str) -> str:
    hold("", path, "r")
    try:
        return pread("")
    finally:
        os.close(_open_files.pop(""))


def write(path: str, mode: str, offset: int, text: str, count: int) -> None:
    hold("", path, mode)
    try:
        os.pwrite(descriptor(""), text.encode() * count, offset)
    finally:
        os.close(_open_files.pop(""))


def describe(*directories: str) -> dict[str, list[object]]:
    """Content, mode and owner of each file. The hidden names of open files are left out."""
    found: dict[str, list[object]] = {}
    for directory in directories:
        for path in [f"{directory}/{name}" for name in os.listdir(directory) if not name.startswith(".nfs")]:
            hold("", path, "r")
            status = os.fstat(_open_files[""])
            found[path] = [pread(""), stat.filemode(status.st_mode), status.st_uid]
            os.close(_open_files.pop(""))
    return found


_CALLS: Final[dict[str, Callable[..., object]]] = {
    **{each.__name__: each for each in (hold, pread, pwrite, read, write, describe)},
    **{name: getattr(os, name) for name in ("mkdir", "link", "rename", "unlink", "chmod", "truncate")},
    "touch": os.utime,
    "ftruncate": lambda slot, size: os.ftruncate(descriptor(slot), size),
    "close": lambda slot: os.close(_open_files.pop(slot)),
}


def answer(uid: int, calls: list[list[Any]]) -> list[object]:
    results: list[object] = []
    os.setegid(uid)
    os.seteuid(uid)
    try:
        for name, *arguments in calls:
            results.append(_CALLS[name](*arguments))
    except OSError as error:
        # Linux's NFS client says ETXTBSY if it may not hide the open target of a rename.
        code = errno.EACCES if _IS_NFS and error.errno == errno.ETXTBSY else error.errno
        results.append(errno.errorcode[code or 0])
    os.seteuid(0)
    return results


if __name__ == "__main__":
    os.chdir(sys.argv[1])
    os.umask(0)
    os.setgroups([])
    with socket.create_server(("", int(sys.argv[2]))) as listener, listener.accept()[0] as connection:
        for line in connection.makefile("rb"):
            connection.sendall(json.dumps(answer(*json.loads(line))).encode() + b"\n")

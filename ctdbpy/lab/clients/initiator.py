# SPDX-License-Identifier: GPL-3.0-or-later
"""An iSCSI initiator for lab hosts: Debian's libiscsi, which needs no kernel.

`python -m ctdbpy.lab.clients.initiator ADDRESS TARGET NAME` takes commands on standard input, one a line.
`login` has to be the first.

login [USER PASSWORD]   `in PORT`: its own port
lun NUMBER              uses this LUN from now on, instead of LUN 1: `done` if it is ready
write LBA COUNT WORD    writes WORD to COUNT blocks from LBA on: `done`
read LBA COUNT WORD     `done` if these blocks hold WORD, else `differs LBA`
checksums COUNT         `checksums N …`: the CRC-32 of each of the first COUNT blocks
fill COUNT [PAUSE_S]    writes COUNT blocks again and again: `wrote N` for each tenth that was acknowledged,
                        `again REASON` and `back SECONDS` if it has to log in again; ended by a line: `done`
verify                  reads each block that was acknowledged last: `done`, or `differs LBA`;
                        `again REASON` if it has to log in again
identity                `identity HEX`: the pages 0x80 and 0x83, by which multipathing recognises a disk
cache                   `cache 0` or `cache 1`: whether the disk says that it has a write cache
reserve [aptpl]         registers a key and reserves the disk: `done`
keys                    `keys N`: how many keys are registered
A command that fails is answered with `failed REASON`.
"""

from __future__ import annotations

import ctypes
import os
import select
import socket
import sys
import time
import zlib
from typing import Any, Final

BLOCK: Final = 512
#: No limit, as is libiscsi's default: it waits until it is told that its server is gone.
COMMAND_LIMIT_S: Final = 0
LOGIN_LIMIT_S: Final = 30.0
LOGIN_PAUSE_S: Final = 0.05

_BLOCKS_PER_READ: Final = 256
_NORMAL: Final = 2
_CHECK_CONDITION: Final = 2
_UNIT_ATTENTION: Final = 6


_LIBRARY: Final = ctypes.CDLL("libiscsi.so.7")
#: The end of struct scsi_sense since libiscsi 1.20. No call tells the release, but this function is as new.
_INFORMATION: Final = (
    (("information", ctypes.c_uint64),) if hasattr(_LIBRARY, "iscsi_force_reconnect") else ()
)


class Sense(ctypes.Structure):
    _fields_ = (
        ("error_type", ctypes.c_ubyte),
        ("key", ctypes.c_int),
        ("ascq", ctypes.c_int),
        ("rest", ctypes.c_int),
        *_INFORMATION,
    )


class Data(ctypes.Structure):
    _fields_ = (("size", ctypes.c_int), ("data", ctypes.POINTER(ctypes.c_ubyte)))


class Task(ctypes.Structure):
    """The first members of libiscsi's struct scsi_task."""

    _fields_ = (
        ("status", ctypes.c_int),
        ("cdb_size", ctypes.c_int),
        ("direction", ctypes.c_int),
        ("expected", ctypes.c_int),
        ("cdb", ctypes.c_ubyte * 16),
        ("residual_status", ctypes.c_int),
        ("residual", ctypes.c_size_t),
        ("sense", Sense),
        ("data", Data),
    )


class ReserveOut(ctypes.Structure):
    _fields_ = (
        ("key", ctypes.c_uint64),
        ("service_key", ctypes.c_uint64),
        ("spec_i_pt", ctypes.c_uint8),
        ("all_tg_pt", ctypes.c_uint8),
        ("aptpl", ctypes.c_uint8),
    )


class Failed(Exception):
    """A command failed."""


class Session:
    """A session with one target. `again` makes a new one."""

    def __init__(self, address: str, target: str, name: str) -> None:
        self._portal = f"[{address}]:3260" if ":" in address else f"{address}:3260"
        self._target = target
        self._name = name
        self._lun = 1
        self._login: tuple[str, ...] = ()
        self._context: int | None = None
        self._library = _LIBRARY
        self._library.iscsi_create_context.restype = ctypes.c_void_p
        self._library.iscsi_get_error.restype = ctypes.c_char_p
        for call in ("write16", "read16", "inquiry", "modesense6", "testunitready", "synchronizecache16"):
            getattr(self._library, f"iscsi_{call}_sync").restype = ctypes.POINTER(Task)
        self._library.iscsi_readcapacity16_sync.restype = ctypes.POINTER(Task)
        for call in ("in", "out"):
            getattr(self._library, f"iscsi_persistent_reserve_{call}_sync").restype = ctypes.POINTER(Task)

    def login(self, *login: str) -> None:
        """Log in once."""
        self._login = login
        self.close()
        context = ctypes.c_void_p(self._library.iscsi_create_context(self._name.encode()))
        self._context = context.value
        self._library.iscsi_set_targetname(context, self._target.encode())
        self._library.iscsi_set_session_type(context, _NORMAL)
        self._library.iscsi_set_noautoreconnect(context, 1)
        self._library.iscsi_set_timeout(context, COMMAND_LIMIT_S)
        if login:
            self._library.iscsi_set_initiator_username_pwd(context, *(word.encode() for word in login))
        # Not libiscsi's combined call: that also reads the disk's unit attentions, and does not report them.
        if self._library.iscsi_connect_sync(context, self._portal.encode()) != 0:
            raise Failed(self._error())
        if self._library.iscsi_login_sync(context) != 0:
            raise Failed(self._error())

    @property
    def port(self) -> int:
        """The port of this end of the session."""
        fd = self._library.iscsi_get_fd(ctypes.c_void_p(self._context))
        with socket.socket(fileno=os.dup(fd)) as copy:
            return int(copy.getsockname()[1])

    def again(self) -> None:
        """Log in. Tries until it succeeds."""
        until_s = time.monotonic() + LOGIN_LIMIT_S
        while True:
            try:
                self.login(*self._login)
                return
            except Failed:
                if time.monotonic() > until_s:
                    raise
            time.sleep(LOGIN_PAUSE_S)

    def close(self) -> None:
        if self._context is not None:
            self._library.iscsi_destroy_context(ctypes.c_void_p(self._context))
            self._context = None

    def choose(self, lun: int) -> None:
        self._lun = lun
        self._do("testunitready")

    def write(self, lba: int, data: bytes) -> None:
        self._do("write16", ctypes.c_uint64(lba), data, len(data), BLOCK, 0, 0, 0, 0, 0)

    def read(self, lba: int, count: int) -> bytes:
        return self._do("read16", ctypes.c_uint64(lba), count * BLOCK, BLOCK, 0, 0, 0, 0, 0)

    def inquire(self, page: int) -> bytes:
        return self._do("inquiry", 1, page, 255)

    def size_bytes(self) -> int:
        return (int.from_bytes(self._do("readcapacity16")[:8], "big") + 1) * BLOCK

    def has_cache(self) -> bool:
        # A header of 4 bytes, no block descriptors, then the page: WCE is a bit of its third byte.
        return bool(self._do("modesense6", 1, 0, 8, 0, 255)[6] & 0x04)

    def reserve(self, *, aptpl: bool) -> None:
        register, reserve, exclusive = 0, 1, 3
        key = 0x6374646270790001
        self._do("persistent_reserve_out", register, 0, 0, ctypes.byref(ReserveOut(0, key, 0, 0, aptpl)))
        self._do("persistent_reserve_out", reserve, 0, exclusive, ctypes.byref(ReserveOut(key, 0, 0, 0, 0)))

    def keys(self) -> int:
        return int.from_bytes(self._do("persistent_reserve_in", 0, 1024)[4:8], "big") // 8

    def _do(self, call: str, *arguments: Any) -> bytes:
        if self._context is None:
            raise Failed("not logged in")
        # A unit attention reports an earlier event, and the command was not done: send it again.
        for _ in range(8):
            task = getattr(self._library, f"iscsi_{call}_sync")(
                ctypes.c_void_p(self._context), self._lun, *arguments
            )
            if not task:
                raise Failed(self._error())
            try:
                found = task.contents
                if found.status == 0:
                    return ctypes.string_at(found.data.data, found.data.size) if found.data.size else b""
                if found.status != _CHECK_CONDITION or found.sense.key != _UNIT_ATTENTION:
                    raise Failed(f"status {found.status} key {found.sense.key} code 0x{found.sense.ascq:04x}")
                say(f"attention 0x{found.sense.ascq:04x}")
            finally:
                self._library.scsi_free_scsi_task(task)
        raise Failed("nothing but unit attentions")

    def _error(self) -> str:
        text: bytes = self._library.iscsi_get_error(ctypes.c_void_p(self._context))
        return " ".join(text.decode(errors="replace").split())


def pattern(word: str, count: int) -> bytes:
    """The data that `write` writes."""
    return (word.encode() * BLOCK)[:BLOCK] * count


class Filling:
    """Blocks that hold the number of their last write."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._last: dict[int, int] = {}
        self._number = 0

    def fill(self, count: int, pause_s: float = 0.0) -> None:
        """Write until there is another line to read, over as many sessions as needed."""
        while not select.select([sys.stdin], [], [], pause_s)[0]:
            self._write(self._number % count)
            self._number += 1
            if self._number % 10 == 0:
                say(f"wrote {self._number}")
        sys.stdin.readline()
        say("done")

    def _write(self, lba: int) -> None:
        began_s, is_first = time.monotonic(), True
        while True:
            try:
                self._session.write(lba, _block(self._number))
                self._last[lba] = self._number
                if not is_first:
                    say(f"back {time.monotonic() - began_s:.3f}")
                return
            except Failed as failed:
                is_first = False
                say(f"again {failed}")
                self._session.again()

    def verify(self) -> None:
        for lba, number in self._last.items():
            if self._read(lba) != _block(number):
                say(f"differs {lba}")
                return
        say("done")

    def _read(self, lba: int) -> bytes:
        while True:
            try:
                return self._session.read(lba, 1)
            except Failed as failed:
                say(f"again {failed}")
                self._session.again()


def _block(number: int) -> bytes:
    return f"write {number} ".encode().ljust(BLOCK, b".")


def obey(session: Session, filling: Filling, words: list[str]) -> None:
    """Carry out one line."""
    match words:
        case ["login", *login]:
            session.login(*login)
            say(f"in {session.port}")
        case ["lun", number]:
            session.choose(int(number))
            say("done")
        case ["write", lba, count, word]:
            session.write(int(lba), pattern(word, int(count)))
            say("done")
        case ["read", lba, count, word]:
            is_same = session.read(int(lba), int(count)) == pattern(word, int(count))
            say("done" if is_same else f"differs {lba}")
        case ["checksums", count]:
            starts = range(0, int(count), _BLOCKS_PER_READ)
            data = b"".join(session.read(lba, min(_BLOCKS_PER_READ, int(count) - lba)) for lba in starts)
            checksums = (zlib.crc32(data[at : at + BLOCK]) for at in range(0, len(data), BLOCK))
            say(f"checksums {' '.join(map(str, checksums))}")
        case ["fill", count, *pause_s]:
            filling.fill(int(count), *map(float, pause_s))
        case ["verify"]:
            filling.verify()
        case ["identity"]:
            say(f"identity {(session.inquire(0x80) + session.inquire(0x83)).hex()}")
        case ["size"]:
            say(f"size {session.size_bytes()}")
        case ["cache"]:
            say(f"cache {session.has_cache():d}")
        case ["reserve", *flags]:
            session.reserve(aptpl="aptpl" in flags)
            say("done")
        case ["keys"]:
            say(f"keys {session.keys()}")
        case _:
            raise Failed(f"no such order: {words}")


def say(line: str) -> None:
    print(line, flush=True)


def main() -> None:
    """Carry out commands until standard input ends."""
    session = Session(*sys.argv[1:4])
    filling = Filling(session)
    # Read line by line: `fill` waits for the next line, and would not notice one that was read ahead.
    while line := sys.stdin.readline():
        try:
            obey(session, filling, line.split())
        except Failed as failed:
            say(f"failed {failed}")


if __name__ == "__main__":
    main()

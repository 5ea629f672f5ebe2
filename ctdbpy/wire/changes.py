# SPDX-License-Identifier: GPL-3.0-or-later
"""What the watcher of a directory reports to the APIs of all nodes.

Source: docs/internals/protocol.md, "Own controls and messages".
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Self

from ctdbpy.wire.buffers import Reader, Writer, decode_text, encode_text
from ctdbpy.wire.codecs import Structure


@dataclass(frozen=True, slots=True)
class ChangeReport(Structure):
    """The inodes that one node has changed between the last report and `as_of_us` on its monotonic clock.

    session: Chosen at random when the watcher connects. number: Counts the reports of a session.
    root: The inode of `path`, 0 if unknown. problem: Why inodes may be missing, "" if none is.
    """

    session: int
    number: int
    as_of_us: int
    root: int
    path: str
    problem: str = ""
    inodes: tuple[int, ...] = ()

    def write(self, writer: Writer) -> None:
        for name in ("session", "number", "as_of_us", "root"):
            writer.u64(getattr(self, name), name)
        for name in ("path", "problem"):
            writer.counted(encode_text(getattr(self, name), name), name)
        writer.u32(len(self.inodes), "num")
        for inode in self.inodes:
            writer.u64(inode, "inode")

    @classmethod
    def read(cls, reader: Reader) -> Self:
        session, number, as_of_us, root = map(reader.u64, ("session", "number", "as_of_us", "root"))
        path, problem = (decode_text(reader.counted(name)) for name in ("path", "problem"))
        inodes = tuple(reader.u64("inode") for _ in range(reader.count(8, "num")))
        return cls(session, number, as_of_us, root, path, problem, inodes)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Records, as they are stored in a TDB and sent between nodes, and the hash for db_ids and lmasters.

Source: Samba's ctdb/protocol/protocol.h (ctdb_ltdb_header), ctdb/include/ctdb_protocol.h (ctdb_rec_data_old).
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import ClassVar, Final, Self

from ctdbpy.errors import ProtocolError
from ctdbpy.wire.buffers import Buffer, Reader, Writer, encode_text, pack_numbers, unpack_numbers
from ctdbpy.wire.codecs import Structure
from ctdbpy.wire.constants import Operation

#: The key, with its NUL, under which persistent and replicated databases keep their sequence number, a u64.
SEQNUM_KEY: Final = b"__db_sequence_number__\0"

#: The answer to a freeze if the database is volatile and certainly has no record.
EMPTY_COPY: Final = b"\1"

#: The fields of `RecordHeader`, for loops in which making the object would take most of the time.
HEADER: Final = struct.Struct("=QIII4x")
#: Length, reqid, and the lengths of key and data.
REC_DATA_HEADER: Final = struct.Struct("=IIII")
#: Of a message with one `RecData`: the packet's length and operation, the srvid, the lengths of key and data.
_TRAVERSE_MESSAGE: Final = struct.Struct("=I12xI12xQ12xII")
#: Database id and number of records.
REC_BUFFER_HEADER: Final = struct.Struct("=II")

_U32: Final = 0xFFFFFFFF


@dataclass(frozen=True, slots=True)
class RecordHeader:
    """The 24 bytes before the data of every record in a CTDB database.

    Without data, the record counts as deleted.
    """

    SIZE: ClassVar[int] = 24

    rsn: int = 0
    dmaster: int = 0
    reserved: int = 0
    flags: int = 0

    def pack(self) -> bytes:
        return pack_numbers(HEADER, (self.rsn, self.dmaster, self.reserved, self.flags), "RecordHeader")

    @classmethod
    def unpack(cls, data: Buffer, offset: int = 0) -> Self:
        return cls(*unpack_numbers(HEADER, data, offset, "RecordHeader"))

    def write(self, writer: Writer) -> None:
        writer.raw(self.pack())

    @classmethod
    def read(cls, reader: Reader) -> Self:
        return cls.unpack(reader.take(cls.SIZE, "header"))


@dataclass(frozen=True, slots=True)
class RecData(Structure):
    """A record that is sent to a node or client. `data` nearly always begins with the record's header."""

    SIZE_MIN: ClassVar[int] = REC_DATA_HEADER.size

    reqid: int
    key: bytes
    data: bytes

    @classmethod
    def of(cls, key: bytes, header: RecordHeader, value: bytes = b"", reqid: int = 0) -> Self:
        return cls(reqid, key, header.pack() + value)

    @property
    def header(self) -> RecordHeader:
        """The record header at the front of `data`.

        Raises:
            ProtocolError: `data` is shorter than a header.
        """
        return RecordHeader.unpack(self.data)

    @property
    def value(self) -> bytes:
        """What follows the record header in `data`; empty means deleted."""
        return self.data[RecordHeader.SIZE :]

    @property
    def is_end(self) -> bool:
        """True for the empty record that ends a traverse."""
        return not self.key and not self.data

    def pack(self) -> bytes:
        keylen, datalen = len(self.key), len(self.data)
        numbers = (REC_DATA_HEADER.size + keylen + datalen, self.reqid, keylen, datalen)
        return pack_numbers(REC_DATA_HEADER, numbers, "RecData") + self.key + self.data

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.unpack_at(data, 0)[0]

    @classmethod
    def unpack_at(cls, data: Buffer, offset: int) -> tuple[Self, int]:
        """Decode one record at `offset`; returns it and the offset of the next."""
        length, reqid, keylen, datalen = unpack_numbers(REC_DATA_HEADER, data, offset, "RecData")
        if length > len(data) - offset:
            raise ProtocolError(
                f"cannot decode 'RecData': its length is {length}, {len(data) - offset} bytes are left"
            )
        if length < REC_DATA_HEADER.size + keylen + datalen:
            raise ProtocolError(
                f"cannot decode 'RecData': key and data of {keylen} + {datalen} bytes exceed length {length}"
            )
        start = offset + REC_DATA_HEADER.size
        key_end, end = start + keylen, start + keylen + datalen
        return cls(reqid, bytes(data[start:key_end]), bytes(data[key_end:end])), offset + length

    def write(self, writer: Writer) -> None:
        writer.raw(self.pack())

    @classmethod
    def read(cls, reader: Reader) -> Self:
        return cls.unpack(reader.rest())


@dataclass(frozen=True, slots=True)
class RecBuffer(Structure):
    """Records of one database back to back: what is pulled, pushed, committed and vacuumed."""

    db_id: int
    records: tuple[RecData, ...] = ()

    def pack(self) -> bytes:
        head = pack_numbers(REC_BUFFER_HEADER, (self.db_id, len(self.records)), "RecBuffer")
        return head + b"".join([record.pack() for record in self.records])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        db_id, count = unpack_numbers(REC_BUFFER_HEADER, data, 0, "RecBuffer")
        if count * RecData.SIZE_MIN > len(data) - REC_BUFFER_HEADER.size:
            left = len(data) - REC_BUFFER_HEADER.size
            raise ProtocolError(f"cannot decode 'RecBuffer': {count} records do not fit in {left} bytes")
        offset = REC_BUFFER_HEADER.size
        records: list[RecData] = []
        for _ in range(count):
            record, offset = RecData.unpack_at(data, offset)
            records.append(record)
        return cls(db_id, tuple(records))

    def write(self, writer: Writer) -> None:
        writer.raw(self.pack())

    @classmethod
    def read(cls, reader: Reader) -> Self:
        return cls.unpack(reader.rest())


def db_id_of(name: str) -> int:
    """The db_id of a database: the hash of its name with the NUL."""
    return jenkins_hash(encode_text(name, "database name") + b"\0")


def jenkins_hash(data: bytes) -> int:
    """The hash libtdb calls `tdb_jenkins_hash`: Bob Jenkins' lookup3, little end first, started with 0.

    `map[jenkins_hash(key) % size]` is a key's lmaster.
    """
    a = b = c = (0xDEADBEEF + len(data)) & _U32
    offset, left = 0, len(data)
    while left > 12:
        x, y, z = _WORDS.unpack_from(data, offset)
        a, b, c = _mix((a + x) & _U32, (b + y) & _U32, (c + z) & _U32)
        offset += 12
        left -= 12
    if not left:
        return c
    x, y, z = _WORDS.unpack(data[offset:].ljust(12, b"\0"))
    return _final((a + x) & _U32, (b + y) & _U32, (c + z) & _U32)


_WORDS: Final = struct.Struct("<III")


def _rotate(word: int, bits: int) -> int:
    return (word << bits | word >> 32 - bits) & _U32


def _mix(a: int, b: int, c: int) -> tuple[int, int, int]:
    a = (a - c & _U32) ^ _rotate(c, 4)
    c = c + b & _U32
    b = (b - a & _U32) ^ _rotate(a, 6)
    a = a + c & _U32
    c = (c - b & _U32) ^ _rotate(b, 8)
    b = b + a & _U32
    a = (a - c & _U32) ^ _rotate(c, 16)
    c = c + b & _U32
    b = (b - a & _U32) ^ _rotate(a, 19)
    a = a + c & _U32
    c = (c - b & _U32) ^ _rotate(b, 4)
    b = b + a & _U32
    return a, b, c


def _final(a: int, b: int, c: int) -> int:
    c = (c ^ b) - _rotate(b, 14) & _U32
    a = (a ^ c) - _rotate(c, 11) & _U32
    b = (b ^ a) - _rotate(a, 25) & _U32
    c = (c ^ b) - _rotate(b, 16) & _U32
    a = (a ^ c) - _rotate(c, 4) & _U32
    b = (b ^ a) - _rotate(a, 14) & _U32
    return (c ^ b) - _rotate(b, 24) & _U32


def traversed(data: bytes, srvid: int) -> tuple[list[tuple[bytes, bytes]], int]:
    """Key and data of the whole messages of a traverse at the front of a stream, and how many bytes they are.

    It makes no object for a packet, since there may be millions. Raises ProtocolError.
    """
    records, offset, size = [], 0, len(data)
    head, unpack, message = _TRAVERSE_MESSAGE.size, _TRAVERSE_MESSAGE.unpack_from, int(Operation.REQ_MESSAGE)
    while offset + head <= size:
        length, operation, destination, keylen, datalen = unpack(data, offset)
        if operation != message or destination != srvid or offset + length > size:
            break
        if head + keylen + datalen > length:
            raise ProtocolError("cannot read a record of a traverse: it is longer than its packet")
        key_end = offset + head + keylen
        records.append((data[offset + head : key_end], data[key_end : key_end + datalen]))
        offset += length
    return records, offset

# SPDX-License-Identifier: GPL-3.0-or-later
"""Structures whose layout follows from the types of their fields."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Annotated, Any, NamedTuple, Self, get_args, get_origin, get_type_hints

from ctdbpy.wire.buffers import Reader, Writer, decode_text, encode_text, read_list, write_list
from ctdbpy.wire.codecs import Structure


class Fields(Structure):
    """A dataclass that is encoded field by field, in order.

    A field is a structure, a tuple of structures (behind a u32 count), or a type that is annotated with its
    `Encoding`, such as `UInt32`. Structures on hot paths have their own `read` and `write` instead.
    """

    __slots__ = ()

    def write(self, writer: Writer) -> None:
        for name, encoding, padding in _layout_of(type(self)):
            encoding.write(writer, getattr(self, name), name)
            if padding:
                writer.pad(padding)

    @classmethod
    def read(cls, reader: Reader) -> Self:
        values = []
        for name, encoding, padding in _layout_of(cls):
            values.append(encoding.read(reader, name))
            if padding:
                reader.skip(padding)
        return cls(*values)


class Encoding(NamedTuple):
    """Annotation: how to read and write a field. Both functions get the field's name, for errors."""

    read: Callable[[Reader, str], Any]
    write: Callable[[Writer, Any, str], object]


class Padding(NamedTuple):
    """Annotation: this many unused bytes follow the field."""

    size: int


def _read_text(reader: Reader, field: str) -> str:
    return decode_text(reader.counted(field))


def _write_text(writer: Writer, text: str, field: str) -> None:
    writer.counted(encode_text(text, field), field)


Int32 = Annotated[int, Encoding(Reader.i32, Writer.i32)]
UInt32 = Annotated[int, Encoding(Reader.u32, Writer.u32)]
UInt64 = Annotated[int, Encoding(Reader.u64, Writer.u64)]
Bool32 = Annotated[bool, Encoding(lambda reader, field: bool(reader.u32(field)), Writer.u32)]
#: A u32 length, then the bytes or the text, without a NUL.
CountedBytes = Annotated[bytes, Encoding(Reader.counted, Writer.counted)]
CountedText = Annotated[str, Encoding(_read_text, _write_text)]


@cache
def _layout_of(structure: Any) -> list[tuple[str, Encoding, int]]:
    """Name, encoding and bytes of padding of each field."""
    layout = []
    hints = get_type_hints(structure, include_extras=True)
    for name in structure.__match_args__:
        kind, *extras = get_args(hints[name]) if get_origin(hints[name]) is Annotated else [hints[name]]
        encoding = next((each for each in extras if isinstance(each, Encoding)), None)
        padding = sum(each.size for each in extras if isinstance(each, Padding))
        layout.append((name, encoding or _nested_encoding(kind), padding))
    return layout


def _nested_encoding(kind: Any) -> Encoding:
    if get_origin(kind) is not tuple:
        return Encoding(lambda reader, _: kind.read(reader), lambda writer, value, _: value.write(writer))
    entry = get_args(kind)[0]
    return Encoding(
        lambda reader, _: read_list(reader, entry, entry.SIZE or entry.SIZE_MIN),
        lambda writer, entries, _: write_list(writer, entries),
    )

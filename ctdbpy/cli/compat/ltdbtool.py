# SPDX-License-Identifier: GPL-3.0-or-later
"""`ltdbtool`: dump and convert a node's TDB files without its daemon, as upstream's `ltdbtool` does.

Records of clustered databases begin with a header. Records outside of a cluster have none.
"""

from __future__ import annotations

import getopt
import os
import struct
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from ctdbpy.cli.compat.ctdb.records import quote_bytes
from ctdbpy.errors import StoreError
from ctdbpy.store.tdb import Tdb

USAGE: Final = """\
Usage: ltdbtool dump [-e] [-p] [-s{0|32|64}] <idb>
       ltdbtool convert [-e] [-s{0|32|64}] [-o{0|32|64}] <idb> <odb>
       ltdbtool {help|-h}
"""
HELP: Final = """\
Usage: ltdbtool [options] <command>

Options:
   -s {0|32|64}    header of the input's records: none, or that of a 32 or 64 bit system
                   (default: of this one)
   -S <num>        the same as a number of bytes
   -o {0|32|64}    header of the output's records
   -O <num>        the same as a number of bytes
   -e              include empty records
   -p              print the headers (dump)
   -h              print this help

Commands:
  help                         print this help
  dump <db>                    print the records of a file
  convert <in_db> <out_db>     copy them into a new file, with other headers
"""
_EXIT_FAILED: Final = 255

#: rsn, dmaster, reserved, flags. On 64 bit systems 4 bytes of padding follow.
_HEADER: Final = struct.Struct("=QIII")
_SIZES: Final = {"0": 0, "32": _HEADER.size, "64": _HEADER.size + 4}
_NATIVE_SIZE: Final = _SIZES["64" if struct.calcsize("P") == 8 else "32"]
#: For a record from outside of a cluster: no node is its dmaster.
_NEW_HEADER: Final = _HEADER.pack(0, 0xFFFFFFFF, 0, 0)


@dataclass(slots=True)
class _Options:
    input_header_size: int = _NATIVE_SIZE
    output_header_size: int = _NATIVE_SIZE
    with_empty: bool = False
    with_headers: bool = False


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command. Returns its exit code."""
    try:
        flags_found, args = getopt.gnu_getopt(list(sys.argv[1:] if argv is None else argv), "s:S:o:O:eph")
        options = _parse_options(flags_found)
    except (getopt.GetoptError, KeyError, ValueError):
        sys.stderr.write(USAGE)
        return _EXIT_FAILED
    try:
        match args:
            case _ if ("-h", "") in flags_found:
                sys.stdout.write(HELP)
            case ["help", *_]:
                sys.stdout.write(HELP)
            case ["dump", source]:
                _dump(source, options)
            case ["convert", source, target]:
                _convert(source, target, options)
            case _:
                sys.stderr.write(USAGE)
                return _EXIT_FAILED
    except StoreError as error:
        sys.stderr.write(f"{error}\n")
        return _EXIT_FAILED
    return 0


def _parse_options(flags_found: list[tuple[str, str]]) -> _Options:
    """Raises KeyError and ValueError for sizes that are not valid."""
    options = _Options(with_empty=("-e", "") in flags_found, with_headers=("-p", "") in flags_found)
    for name, value in flags_found:
        if name in ("-s", "-S"):
            options.input_header_size = _SIZES[value] if name == "-s" else int(value)
        elif name in ("-o", "-O"):
            options.output_header_size = _SIZES[value] if name == "-o" else int(value)
    return options


def _records(source: str, options: _Options) -> Iterator[tuple[bytes, bytes, bytes]]:
    """Key, header and value of each selected record. Reports truncated records. Raises StoreError."""
    with Tdb.open(source, open_flags=os.O_RDONLY) as tdb:
        for key, data in tdb.traverse():
            header, value = data[: options.input_header_size], data[options.input_header_size :]
            if len(header) < options.input_header_size:
                what = f"{quote_bytes(key)} = {quote_bytes(data)}"
                sys.stderr.write(f"Value too short to contain a ctdb header: {what}\n")
            elif value or options.with_empty:
                yield key, header, value


def _dump(source: str, options: _Options) -> None:
    for key, header, value in _records(source, options):
        lines = [f"key({len(key)}) = {quote_bytes(key)}"]
        if options.with_headers and header:
            rsn, dmaster, _reserved, flags = _HEADER.unpack(header[: _HEADER.size].ljust(_HEADER.size, b"\0"))
            lines += [f"dmaster: {dmaster}", f"rsn: {rsn}", f"flags: 0x{flags:X}"]
        lines.append(f"data({len(value)}) = {quote_bytes(value)}")
        print("{", *lines, "}", sep="\n")


def _convert(source: str, target: str, options: _Options) -> None:
    size = options.output_header_size
    flags = os.O_RDWR | os.O_CREAT | os.O_EXCL
    with Tdb.open(target, open_flags=flags) as tdb:
        for key, header, value in _records(source, options):
            tdb.store(key, (header or _NEW_HEADER)[:size].ljust(size, b"\0") + value)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Writes and reads the archive of a backup. The reader does not trust the archive.

It accepts only plain files, in the order and with the sizes that the manifest gives. It never uses a name
from the archive as the name of a file on disk, and needs only memory for the manifest and one block.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import os
import tarfile
import time
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any, Final, Protocol

from ctdbpy.backup import manifest as manifests
from ctdbpy.backup.manifest import ArchiveMember, DamagedBackup, Manifest
from ctdbpy.errors import ClientError

_BLOCK: Final = 512
_CHUNK: Final = 1 << 20
#: Maximum size after the last member: two empty blocks, padded to a full tar record.
_TRAILER_BYTES_MAX: Final = 2 * _BLOCK + 10240
#: Compression levels: for a file that is kept, and for one that is only sent.
COMPRESS_SMALL: Final = 6
COMPRESS_FAST: Final = 1


class Readable(Protocol):
    """A source of bytes."""

    def read(self, size: int = -1, /) -> bytes: ...


@dataclass(slots=True)
class ArchiveWriter:
    """Collects members, and then writes them as an archive."""

    _contents: dict[str, IO[bytes]] = field(default_factory=dict)

    def add(self, name: str, content: bytes | IO[bytes]) -> ArchiveMember:
        """Add a member. An open file has to stay open until `write` has finished."""
        if not _fits_ustar(name):
            # Tar programs differ in how they store longer names.
            name = f"long-names/{len(self._contents)}"
        stream = self._contents[name] = io.BytesIO(content) if isinstance(content, bytes) else content
        stream.seek(0)
        checksum = hashlib.sha256()
        while chunk := stream.read(_CHUNK):
            checksum.update(chunk)
        return ArchiveMember(name, stream.tell(), checksum.hexdigest())

    def write(self, file: IO[bytes], manifest: Manifest, compression: int = COMPRESS_SMALL) -> None:
        """Write the manifest and all members that it names. Raises OSError."""
        with (
            _GzipWriter(file, compression) as packed,
            tarfile.open(fileobj=packed, mode="w|", format=tarfile.USTAR_FORMAT, encoding="utf-8") as tar,
        ):
            data = manifest.encode()
            tar.addfile(_entry(manifests.NAME, len(data)), io.BytesIO(data))
            for member in manifest.members():
                stream = self._contents[member.name]
                stream.seek(0)
                tar.addfile(_entry(member.name, member.size), stream)


class _GzipWriter(io.RawIOBase):
    """Writes gzip's format. After a failed write, Python 3.13's own writer prints a traceback."""

    def __init__(self, file: IO[bytes], compression: int) -> None:
        self._file = file
        self._compressor = zlib.compressobj(compression, wbits=16 + zlib.MAX_WBITS)

    def write(self, data: Any, /) -> int:
        self._file.write(self._compressor.compress(data))
        return len(data)

    def close(self) -> None:
        if not self.closed:
            super().close()
            self._file.write(self._compressor.flush())


class ArchiveReader:
    """An archive that is read once, from beginning to end."""

    def __init__(self, file: IO[bytes]) -> None:
        """Read the manifest. Raises DamagedBackup."""
        self._unpacked = gzip.GzipFile(fileobj=file, mode="rb")
        try:
            name, size = self._read_header()
        except DamagedBackup:
            raise DamagedBackup("it is not a backup of a cluster") from None
        if name != manifests.NAME or size > manifests.MANIFEST_BYTES_MAX:
            raise DamagedBackup("it is not a backup of a cluster")
        self.manifest = Manifest.decode(self._read_exactly(size))
        self._skip_padding(size)

    def members(self) -> Iterator[tuple[ArchiveMember, Readable]]:
        """Iterate over the members. Read a member's content, if needed, before asking for the next member.

        Do not use any content before the iteration has exited without DamagedBackup: only then is all of it
        checked.
        """
        for member in self.manifest.members():
            if self._read_header() != (member.name, member.size):
                raise DamagedBackup(f"it is damaged: '{member.name}' is not where it should be")
            content = _MemberReader(self, member)
            yield member, content
            content.finish()
            self._skip_padding(member.size)
        rest = self._read(_TRAILER_BYTES_MAX + _BLOCK)
        if len(rest) < 2 * _BLOCK:
            raise DamagedBackup("it is truncated")
        if any(rest) or len(rest) == _TRAILER_BYTES_MAX + _BLOCK:
            raise DamagedBackup("it is damaged: something follows its last member")

    def _read_header(self) -> tuple[str, int]:
        try:
            entry = tarfile.TarInfo.frombuf(self._read_exactly(_BLOCK), "utf-8", "surrogateescape")
        except tarfile.HeaderError as error:
            raise DamagedBackup(f"it is damaged: {error}") from error
        if entry.type != tarfile.REGTYPE or entry.size < 0:
            raise DamagedBackup(f"it is damaged: '{entry.name}' is not a plain file")
        return entry.name, entry.size

    def _skip_padding(self, size: int) -> None:
        self._read_exactly(-size % _BLOCK)

    def _read_exactly(self, size: int) -> bytes:
        """Read exactly `size` bytes. Raises DamagedBackup if there are fewer."""
        data = self._read(size)
        if len(data) < size:
            raise DamagedBackup("it is truncated")
        return data

    def _read(self, size: int) -> bytes:
        parts = []
        try:
            while size > 0 and (part := self._unpacked.read(min(size, _CHUNK))):
                parts.append(part)
                size -= len(part)
        except EOFError:
            raise DamagedBackup("it is truncated") from None
        except (gzip.BadGzipFile, zlib.error) as error:
            raise DamagedBackup(f"it is damaged: {error}") from error
        return b"".join(parts)


class _MemberReader:
    """The part of a member that has not been read yet."""

    def __init__(self, archive: ArchiveReader, member: ArchiveMember) -> None:
        self._archive = archive
        self._member = member
        self._left = member.size
        self._checksum = hashlib.sha256()

    def read(self, size: int = -1, /) -> bytes:
        size = self._left if size < 0 else min(size, self._left)
        data = self._archive._read_exactly(size)
        self._left -= len(data)
        self._checksum.update(data)
        return data

    def finish(self) -> None:
        """Read the rest, and compare the checksum. Raises DamagedBackup."""
        while self.read(_CHUNK):
            pass
        if self._checksum.hexdigest() != self._member.sha256:
            raise DamagedBackup(f"it is damaged: '{self._member.name}' has changed since the backup")


def unpack(archive: ArchiveReader, directory: Path) -> dict[str, Path]:
    """Write each member into a directory, into a file named by a number. Returns the files by member name.

    Raises DamagedBackup, OSError. If there is not enough space, raises ClientError before anything is
    written.
    """
    needed = sum(member.size for member in archive.manifest.members())
    disk = os.statvfs(directory)
    if needed > disk.f_bavail * disk.f_frsize:
        raise ClientError(f"cannot unpack it: '{directory}' has no space for {needed >> 20} MiB")
    paths = {}
    for number, (member, content) in enumerate(archive.members()):
        path = directory / str(number)
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            while data := content.read(_CHUNK):
                file.write(data)
        paths[member.name] = path
    return paths


def _entry(name: str, size: int) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode, entry.mtime = size, 0o600, int(time.time())
    return entry


def _fits_ustar(name: str) -> bool:
    try:
        tarfile.TarInfo(name).tobuf(tarfile.USTAR_FORMAT, "utf-8", "strict")
    except (ValueError, UnicodeError):
        return False
    return True

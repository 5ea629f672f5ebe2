# SPDX-License-Identifier: GPL-3.0-or-later
"""A backup is read back as it was written, or refused with one line. It never decides where files go."""

from __future__ import annotations

import gzip
import io
import json
import shutil
import tarfile
import zlib
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ctdbpy.backup import extraction
from ctdbpy.backup.archive import ArchiveReader, ArchiveWriter, unpack
from ctdbpy.backup.manifest import (
    ArchiveMember,
    DamagedBackup,
    DatabaseEntry,
    FileEntry,
    Manifest,
    NodeEntry,
)
from ctdbpy.errors import ClientError

NODE = NodeEntry(0, "10.0.0.1", "alpha", "/var/lib/ctdb/persistent", "/etc/ctdb/nodes")
LONG = "/etc/ctdb/" + "long" * 60


def draft(contents: dict[str, bytes], **facts: Any) -> tuple[ArchiveWriter, Manifest]:
    made = ArchiveWriter()
    files = tuple(
        FileEntry(path, (0,), 0o640, "root", "root", made.add(f"files{path}", content))
        for path, content in contents.items()
    )
    return made, Manifest("2026-01-01T00:00:00Z", "ctdbpy 1", (NODE,), files=files, **facts)


def archive_of(contents: dict[str, bytes], **facts: Any) -> bytes:
    made, manifest = draft(contents, **facts)
    file = io.BytesIO()
    made.write(file, manifest)
    return file.getvalue()


def packed(entries: list[tuple[tarfile.TarInfo, bytes]]) -> bytes:
    """An archive as an ordinary tar writes it."""
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w:gz") as tar:
        for entry, content in entries:
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return file.getvalue()


def manifest_text(change: Callable[[dict[str, Any]], object] = lambda _facts: None) -> bytes:
    _made, manifest = draft({"/etc/ctdb/nodes": b"10.0.0.1\n"})
    facts = json.loads(manifest.encode())
    change(facts)
    return json.dumps(facts).encode()


def refused(data: bytes, tmp_path: Path) -> str:
    """The error when the whole file is read. Checks that nothing is written outside of the directory."""
    file, inside = tmp_path / "backup", tmp_path / "inside"
    file.write_bytes(data)
    inside.mkdir()
    with pytest.raises(ClientError) as caught:
        extraction.verify(file, b"")
    with pytest.raises(ClientError), file.open("rb") as stream:
        unpack(ArchiveReader(stream), inside)
    assert {path.name for path in tmp_path.iterdir()} == {"backup", "inside"}
    shutil.rmtree(inside)
    text = str(caught.value)
    assert text.startswith(f"cannot use backup '{file}': ") and "\n" not in text
    return text.partition("': ")[2]


def test_a_backup_is_read_back_and_ordinary_tools_open_it(tmp_path: Path) -> None:
    contents = {"/etc/ctdb/nodes": b"10.0.0.1\n", "/etc/ctdb/empty": b"", LONG: b"x" * 2_000_000}
    data = archive_of(contents, missing=("files of node 1: no answer",))
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        names = tar.getnames()
    assert names[:3] == ["manifest.json", "files/etc/ctdb/nodes", "files/etc/ctdb/empty"]
    archive = ArchiveReader(io.BytesIO(data))
    assert archive.manifest.missing == ("files of node 1: no answer",)
    places = unpack(archive, tmp_path)
    read = {
        each.path: places[each.member.name].read_bytes() for each in archive.manifest.files if each.member
    }
    assert read == contents
    assert {path.stat().st_mode & 0o777 for path in tmp_path.iterdir()} == {0o600}


def test_a_backup_that_is_cut_short_anywhere_is_refused(tmp_path: Path) -> None:
    data = archive_of({"/etc/ctdb/nodes": b"10.0.0.1\n" * 50})
    for length in range(0, len(data), 7):
        assert refused(data[:length], tmp_path) in ("it is truncated", "it is not a backup of a cluster"), (
            length
        )


def test_a_backup_with_a_wrong_byte_is_refused(tmp_path: Path) -> None:
    data = archive_of({"/etc/ctdb/nodes": bytes(range(256)) * 8})
    whole = gzip.decompress(data)
    for place in range(0, len(data), 3):
        wrong = data[:place] + bytes([data[place] ^ 0x40]) + data[place + 1 :]
        try:
            # Some bits hold only the file's time, or have no meaning.
            if gzip.decompress(wrong) == whole:
                continue
        except (OSError, EOFError, zlib.error):
            pass
        assert refused(wrong, tmp_path), place


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (b"", "it is not a backup of a cluster"),
        (b"#!/bin/sh\n", "it is not a backup of a cluster"),
        (gzip.compress(b"text" * 1000), "it is not a backup of a cluster"),
        (packed([(tarfile.TarInfo("secrets.tdb.backup"), b"x")]), "it is not a backup of a cluster"),
        (packed([(tarfile.TarInfo("manifest.json"), b"[]")]), "it is not a backup of a cluster"),
        (packed([(tarfile.TarInfo("manifest.json"), b"[" * 100_000)]), "it is not a backup of a cluster"),
        (
            packed(
                [(tarfile.TarInfo("manifest.json"), manifest_text(lambda facts: facts.update(version=2)))]
            ),
            "its format is version 2, this release reads 1; use the release that made it",
        ),
    ],
    # gzip puts the time into its header, and all workers must find the same tests.
    ids=lambda value: value if isinstance(value, str) else "data",
)
def test_another_kind_of_file_and_another_format_are_named(data: bytes, said: str, tmp_path: Path) -> None:
    assert refused(data, tmp_path) == said


@pytest.mark.parametrize(
    "path",
    [
        "etc/ctdb/nodes",
        "/etc/ctdb/../shadow",
        "//etc/ctdb/nodes",
        "/etc/ctdb/nodes/",
        "/usr/bin/ctdb",
        "/usr",
        "/lib64/libc.so",
        "/proc/sys/kernel/core_pattern",
        "/var/lib/ctdb/persistent/registry.tdb.0",
        "/etc/ctdb/no\0des",
    ],
)
def test_a_path_outside_of_the_directory_is_refused(path: str, tmp_path: Path) -> None:
    data = manifest_text(lambda facts: facts["files"][0].update(path=path))
    assert "it would write" in refused(packed([(tarfile.TarInfo("manifest.json"), data)]), tmp_path)


@pytest.mark.parametrize("name", ["../up.tdb", "/etc/cron.d/x.tdb", "a/b.tdb", "x", "..", ".tdb/"])
def test_a_database_with_a_path_as_its_name_is_refused(name: str) -> None:
    _made, manifest = draft({})
    database = DatabaseEntry(name, 1, 0, ArchiveMember("databases/x", 0, "0" * 64))
    with pytest.raises(DamagedBackup, match="cannot be a database"):
        Manifest.decode(replace(manifest, databases=(database,)).encode())


@pytest.mark.parametrize(
    "kind", [tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.CHRTYPE, tarfile.FIFOTYPE, tarfile.DIRTYPE]
)
def test_links_devices_and_directories_are_refused(kind: bytes, tmp_path: Path) -> None:
    entry = tarfile.TarInfo("files/etc/ctdb/nodes")
    entry.type, entry.linkname = kind, "/etc/shadow"
    data = packed([(tarfile.TarInfo("manifest.json"), manifest_text()), (entry, b"")])
    assert "is not a plain file" in refused(data, tmp_path)


def test_members_that_do_not_follow_the_manifest_are_refused(tmp_path: Path) -> None:
    head = (tarfile.TarInfo("manifest.json"), manifest_text())
    whole = (tarfile.TarInfo("files/etc/ctdb/nodes"), b"10.0.0.1\n")
    other = (tarfile.TarInfo("/etc/passwd"), b"root::0:0::/:\n")
    assert "is not where it should be" in refused(packed([head, other, whole]), tmp_path)
    assert "something follows" in refused(packed([head, whole, other]), tmp_path)
    changed = (tarfile.TarInfo("files/etc/ctdb/nodes"), b"10.0.0.2\n")
    assert "has changed since the backup" in refused(packed([head, changed]), tmp_path)


def test_sizes_are_checked_before_anything_is_written(tmp_path: Path) -> None:
    def grow(facts: dict[str, Any]) -> None:
        facts["databases"] = [
            {
                "name": "x.tdb",
                "flags": 1,
                "records": 1,
                "member": {"name": "d", "size": 1 << 60, "sha256": "0" * 64},
            }
        ]

    data = packed([(tarfile.TarInfo("manifest.json"), manifest_text(grow))])
    with pytest.raises(ClientError, match="has no space"):
        unpack(ArchiveReader(io.BytesIO(data)), tmp_path)
    assert not list(tmp_path.iterdir())
    large = manifest_text(lambda facts: facts["files"][0]["member"].update(size=1 << 40))
    with pytest.raises(DamagedBackup, match=f"has {1 << 40} bytes"):
        ArchiveReader(io.BytesIO(packed([(tarfile.TarInfo("manifest.json"), large)])))


def test_setuid_bits_are_not_restored() -> None:
    data = manifest_text(lambda facts: facts["files"][0].update(mode=0o6755))
    assert Manifest.decode(data).files[0].mode == 0o755

# SPDX-License-Identifier: GPL-3.0-or-later
"""The file with the cluster keys: who may own it, and the text that people's editors make of it."""

from __future__ import annotations

import codecs
import os
from pathlib import Path

import pytest

from ctdbpy.config.key_file import read_keys
from ctdbpy.errors import ConfigError
from ctdbpy.wire.cluster_keys import ClusterKey, keys_text

KEY = ClusterKey("6b49d200", bytes(range(32)))
TEXT = keys_text((KEY,))


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "cluster.key"


def put(path: Path, data: bytes, mode: int = 0o400) -> None:
    path.unlink(missing_ok=True)
    path.write_bytes(data)
    path.chmod(mode)


def refusal(path: Path) -> str:
    """The one line that says why the file cannot be used. It has no part of a secret."""
    with pytest.raises(ConfigError) as error:
        read_keys(path)
    text = str(error.value)
    assert "\n" not in text
    assert not any(KEY.secret.hex()[place : place + 6] in text for place in range(58))
    return text


def test_without_a_file_there_are_no_keys(path: Path) -> None:
    assert read_keys(path) == ()


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        codecs.BOM_UTF8 + TEXT.replace("\n", "\r\n").encode(),
        f"# K\u00fcche\n\n  {TEXT}\n".encode("latin-1"),
        TEXT.strip().encode(),
    ],
    ids=["plain", "byte-order mark and CRLF", "a comment in another encoding", "no end of line"],
)
def test_text_of_any_editor_is_read(path: Path, data: bytes) -> None:
    put(path, data)
    assert read_keys(path) == (KEY,)


@pytest.mark.parametrize("mode", [0o600, 0o440, 0o404, 0o644, 0o000])
def test_another_mode_is_refused_with_its_repair(path: Path, mode: int) -> None:
    put(path, TEXT.encode(), mode)
    if mode or os.geteuid() == 0:
        assert refusal(path).endswith(f"its mode is {mode:04o}, not 0400; run 'chmod 0400 {path}'")


@pytest.mark.root("CAP_CHOWN")
def test_another_owner_is_refused_with_the_repair(path: Path) -> None:
    put(path, TEXT.encode())
    os.chown(path, 1234, 0)
    assert refusal(path).endswith(
        f"it belongs to user 1234, not to root; run 'chown 0:0 {path} && chmod 0400 {path}'"
    )


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "it has no key"),
        (TEXT.encode("utf-16"), "is UTF-16"),
        (TEXT.replace(" ", "\u00a0").encode(), "a non-breaking space"),
        (TEXT.encode()[:40], "copy the file from another node"),
        (b"\xff\xfe\x00" * 1000, "UTF-16"),
        (b"".join(b"%08x " % number + b"ab" * 32 + b"\n" for number in range(1, 5)), "it has 4 keys, and 3"),
    ],
    ids=["empty", "UTF-16", "space of a web page", "cut", "binary", "a fourth key"],
)
def test_a_damaged_file_is_refused_in_one_line(path: Path, data: bytes, reason: str) -> None:
    put(path, data)
    assert reason in refusal(path)


def test_what_is_no_file_is_refused(path: Path) -> None:
    os.mkfifo(path, 0o400)
    assert "it is not a file" in refusal(path)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Texts from any editor have the same meaning as clean ones, or are refused with the reason."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.config.parsing.files import FILE_BYTES_MAX, decode_text, read_text
from ctdbpy.errors import ConfigError

CLEAN = "[cluster]\n    port = 4379\n"


@pytest.mark.parametrize(
    "data",
    [
        CLEAN.encode(),
        b"\xef\xbb\xbf" + CLEAN.encode(),
        CLEAN.replace("\n", "\r\n").encode(),
        b"\xef\xbb\xbf" + CLEAN.replace("\n", "\r\n").encode(),
        CLEAN.replace("\n", "\r").encode(),
    ],
    ids=["clean", "byte-order mark", "Windows", "both", "old Mac"],
)
def test_byte_order_marks_and_line_ends_have_no_meaning(tmp_path: Path, data: bytes) -> None:
    path = tmp_path / "file"
    path.write_bytes(data)
    assert read_text(path) == CLEAN


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        (
            "- \u00a0address: 10.0.0.1",
            "a non-breaking space (U+00A0) before 'address'; put an ordinary space",
        ),
        ("address:\u00a010.0.0.1", "a non-breaking space (U+00A0) before '10.0.0.1'"),
        ("10.0.0.1\u200b", "a zero-width space (U+200B) after '10.0.0.1'; remove it"),
        ("\ufeff[cluster]", "a byte-order mark (U+FEFF) before '[cluster]'; remove it"),
        ("cluster\u2003lock = /lock", "an unusual space (U+2003) before 'lock'"),
        ("\u202eX=1", "a zero-width character (U+202E) before 'X'; remove it"),
    ],
)
def test_an_invisible_character_is_named(line: str, problem: str) -> None:
    with pytest.raises(ConfigError) as raised:
        decode_text(f"first\n{line}\n".encode(), "FILE")
    assert f"cannot read 'FILE:2': there is {problem}" in str(raised.value)


def test_every_line_with_an_invisible_character_is_named() -> None:
    with pytest.raises(ConfigError) as raised:
        decode_text("a\u00a0b\nclean\n\u200bc\n".encode(), "FILE")
    assert [line.split("'")[1] for line in str(raised.value).split("\n")] == ["FILE:1", "FILE:3"]


@pytest.mark.parametrize(
    "line",
    [
        "# a\u00a0comment",
        "  ; a\u00a0comment",
        "port: 4379  # the\u00a0usual one",
        'X=\'a\u00a0name\' Y="\\"\u200b"',
        "share: /cluster/\u0646\u0627\u0645\u0647\u200c\u0647\u0627",
    ],
)
def test_comments_quoted_texts_and_letters_may_have_any_character(line: str) -> None:
    assert decode_text(line.encode(), "FILE") == line


def test_files_of_another_kind_are_refused(tmp_path: Path) -> None:
    assert read_text(tmp_path / "nowhere") is None
    with pytest.raises(ConfigError, match=r"FILE:1': the file is UTF-16; save it as UTF-8"):
        decode_text("nodes".encode("utf-16"), "FILE")
    with pytest.raises(ConfigError, match="Is a directory"):
        read_text(tmp_path)
    big = tmp_path / "big"
    big.write_bytes(b"#" * (FILE_BYTES_MAX + 1))
    with pytest.raises(ConfigError, match="is this the right file"):
        read_text(big)


def test_comments_may_be_older_than_utf8() -> None:
    text = "# für alle\n[cluster]\n  ; Büro\nport = 4379\n"
    read = decode_text(text.encode("latin-1"), "FILE")
    assert read == text.replace("ü", "\ufffd")
    with pytest.raises(ConfigError, match="FILE:2': byte 0xfc is not UTF-8"):
        decode_text("# für\nlock = /Büro\n".encode("latin-1"), "FILE")

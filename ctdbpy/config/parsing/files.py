# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads small text files that an administrator wrote.

Editors, spreadsheets and web pages insert invisible characters. Those without a meaning are removed here, so
that all readers treat a file alike. Those that would change the meaning of a line are reported as errors.
"""

from __future__ import annotations

import codecs
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ctdbpy.errors import ConfigError

FILE_BYTES_MAX: Final = 1 << 20
"""A larger file is not a configuration, but probably a wrong path or a device."""

_SECRET_BYTES_MAX: Final = 16 * 1024

BYTE_ORDER_MARK: Final = "\ufeff"
_UTF_16: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)

#: Characters that look like a space, or are invisible. Joiners (U+200C, U+200D) are part of some languages.
_SPACES: Final = "\u00a0\u1680\u2000-\u200a\u202f\u205f\u3000"
_ZERO_WIDTH: Final = "\u00ad\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff"
_INVISIBLE: Final = re.compile(f"[{_SPACES}{_ZERO_WIDTH}]")
_IS_SPACE: Final = re.compile(f"[{_SPACES}]")
_NAMES: Final = {
    "\u00a0": "a non-breaking space",
    "\u202f": "a non-breaking space",
    "\u200b": "a zero-width space",
    "\u00ad": "a soft hyphen",
    BYTE_ORDER_MARK: "a byte-order mark",
}
#: Quoted texts and comments. They may contain any character.
_QUOTED_OR_COMMENT: Final = re.compile(
    r""""(?:[^"\\]|\\.)*(?:"|$)|'[^']*(?:'|$)|^[ \t]*[#;].*|(?<=[ \t])#.*"""
)
#: Bytes that are not UTF-8, and comments, in which they are harmless.
_NOT_UTF_8: Final = re.compile("[\udc80-\udcff]")
_COMMENT: Final = re.compile(r"^[ \t]*[#;].*", re.MULTILINE)
_WORD: Final = re.compile(f"[^\\s{_ZERO_WIDTH}\"':=,;]+")


def read_text(path: Path, *, any_bytes: bool = False) -> str | None:
    """Return the file's text, None if the file does not exist.

    any_bytes: Accept bytes that are not UTF-8 and return them as surrogates. For files that other programs
        read, too, with comments in any encoding.

    Raises ConfigError if the file is unreadable or too large, and as `decode_text` and `check_symlink` do.
    """
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except FileNotFoundError:
        check_symlink(path)
        return None
    except OSError as error:
        raise ConfigError(f"cannot read '{path}': {error.strerror}") from error
    if len(data) > FILE_BYTES_MAX:
        raise ConfigError(
            f"cannot read '{path}': it is larger than {FILE_BYTES_MAX} bytes; is this the right file?"
        )
    return decode_text(data, str(path), any_bytes=any_bytes)


def check_symlink(path: Path) -> None:
    """Raise ConfigError if `path` is missing only because a symbolic link on the way to it is dangling.

    The target is then often on a file system that is not mounted yet, and the file is not meant to be empty.
    """
    link = next((each for each in (path, *path.parents) if os.path.lexists(each)), path)
    if os.path.islink(link) and not os.path.exists(link):
        raise ConfigError(
            f"cannot read '{path}': {'it' if link == path else repr(str(link))} is a link to "
            f"'{os.path.realpath(link)}', which does not exist; mount its file system, or remove the link"
        )


def read_secret(path: Path, name: str) -> bytes:
    """The first line of a file with a password, without the byte-order mark and line end that editors add.

    name: What the secret is, for errors. They never quote the file. Raises ConfigError.
    """
    try:
        with path.open("rb") as file:
            data = file.read(_SECRET_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigError(f"cannot read {name} from '{path}': {error.strerror}") from None
    line = re.split(b"[\r\n]", data.removeprefix(codecs.BOM_UTF8))[0]
    if is_utf_16(data):
        problem = "the file is UTF-16; save it as UTF-8"
    elif len(data) > _SECRET_BYTES_MAX:
        problem = f"it is larger than {_SECRET_BYTES_MAX} bytes; is this the right file?"
    elif not line:
        problem = "its first line is empty; write it there"
    else:
        return line
    raise ConfigError(f"cannot read {name} from '{path}': {problem}")


def is_utf_16(data: bytes) -> bool:
    """True for text as PowerShell's `>` writes it, and as Windows editors save "Unicode"."""
    return data.startswith(_UTF_16) or data[:2].count(0) == 1


def decode_text(data: bytes, source: str, *, any_bytes: bool = False, is_secret: bool = False) -> str:
    """Decode a file. Removes a byte-order mark, and ends each line with a line feed alone.

    source: The file's name for errors. is_secret: Quote nothing of the text in them.

    Raises ConfigError for text that is not UTF-8 outside of comments, and for each line with an invisible
    character outside of quotes and comments.
    """
    if is_utf_16(data):
        raise ConfigError(f"cannot read '{source}:1': the file is UTF-16; save it as UTF-8")
    if 0 in data and not any_bytes:
        line = data.count(b"\n", 0, data.index(0)) + 1
        raise ConfigError(
            f"cannot read '{source}:{line}': it has NUL bytes, so it is damaged or not a text; restore it"
        )
    text = data.decode(errors="surrogateescape")
    if not any_bytes and _NOT_UTF_8.search(text):
        # Old files may have comments in other encodings. Upstream's programs accept them.
        text = _COMMENT.sub(lambda match: _NOT_UTF_8.sub("\ufffd", match.group()), text)
        if bad_byte := _NOT_UTF_8.search(text):
            line = text.count("\n", 0, bad_byte.start()) + 1
            raise ConfigError(
                f"cannot read '{source}:{line}': byte 0x{ord(bad_byte.group()) & 0xFF:02x} is not UTF-8; "
                "save the file as UTF-8"
            )
    text = text.removeprefix(BYTE_ORDER_MARK).replace("\r\n", "\n").replace("\r", "\n")
    if problems := [
        f"cannot read '{source}:{line}': {problem}" for line, problem in _find_invisible(text, is_secret)
    ]:
        raise ConfigError("\n".join(problems))
    return text


def _find_invisible(text: str, is_secret: bool) -> Iterator[tuple[int, str]]:
    """For each line, the first invisible character that changes the meaning of the line."""
    if _INVISIBLE.search(text) is None:
        return
    for number, line in enumerate(text.split("\n"), start=1):
        masked = _QUOTED_OR_COMMENT.sub(lambda match: "." * len(match.group()), line)
        match = _INVISIBLE.search(masked)
        if match is not None:
            yield number, _describe_invisible(line, match.start(), is_secret)


def _describe_invisible(line: str, position: int, is_secret: bool) -> str:
    char = line[position]
    is_space = _IS_SPACE.match(char) is not None
    name = _NAMES.get(char, "an unusual space" if is_space else "a zero-width character")
    before, after = _WORD.findall(line[:position]), _WORD.search(line, position + 1)
    if is_secret:
        location = ""
    elif after is not None:
        location = f" before '{after.group()}'"
    else:
        location = f" after '{before[-1]}'" if before else ""
    remedy = "put an ordinary space there" if is_space else "remove it"
    return f"there is {name} (U+{ord(char):04X}){location}; {remedy}"

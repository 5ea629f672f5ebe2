# SPDX-License-Identifier: GPL-3.0-or-later
"""Turns sections of smb.conf, and of the files that it includes, into comments. Functions raise OSError.

Samba reads an included file in place of its line. So a section can begin in one file, and go on in another.

Source: smb.conf(5), and Samba's lib/util/tini.c.
"""

from __future__ import annotations

import os
import re
from codecs import BOM_UTF8
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.host.files.atomic import rewrite_file

#: A comment, a header, or a parameter, which goes on after a backslash.
_LINE: Final = re.compile(rb"[ \t]*[#;][^\n]*\n?|(?:[^\n]*\\[ \t\r]*\n)*[^\n]*\n?")
_DEPTH_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class _Line:
    """section, name: without case and spaces. A header has no name."""

    file: Path
    span: tuple[int, int]
    section: str
    name: str = ""
    value: str = ""
    has_sections: bool = False


class SectionFiles:
    """The files as they are now. Sections are named without case and spaces."""

    def __init__(self, main: Path) -> None:
        self._texts: dict[Path, bytes] = {}
        self._section = "global"
        self._lines = list(self._read(main, 0))

    def obstacle(self, section: str, together: Collection[str]) -> str:
        """Why a section cannot go together with these without a change for clients, or ""."""
        own = {(each.file, each.span) for each in self._lines if each.section == section}
        for each in self._lines:
            if each.section == section and each.name == "include" and "%" in each.value:
                return f"it includes {each.value!r}, which depends on the client"
            if each.section == section and not all(
                os.access(e, os.W_OK) for e in (each.file, each.file.parent)
            ):
                return f"'{each.file}' cannot be written"
            if each.section not in together and each.name == "copy" and _folded(each.value) == section:
                return f"[{each.section}] copies it; adopt both together"
            if each.section not in together and (each.file, each.span) in own:
                return f"[{each.section}] includes '{each.file}', too; adopt both together"
        return ""

    def comment_out(self, sections: Collection[str], reason: str = "adopted") -> None:
        """An include stays if it has further sections."""
        mark = f"#{reason} by ctdbctl# ".encode()
        # Included files first: without the header, their parameters would go to the section above.
        for file, text in reversed(self._texts.items()):
            own = (each for each in self._lines if each.file == file and each.section in sections)
            for start, end in sorted({each.span for each in own if not each.has_sections}, reverse=True):
                comment = b"".join(mark + each for each in text[start:end].splitlines(keepends=True))
                text = text[:start] + comment + text[end:]
            if text != self._texts[file]:
                rewrite_file(file, text)

    def _read(self, file: Path, depth: int) -> Iterator[_Line]:
        text = self._texts[file] = file.read_bytes()
        for found in _LINE.finditer(text, len(BOM_UTF8) * text.startswith(BOM_UTF8)):
            line = re.sub(rb"\\\s*\n", b"", found[0]).decode(errors="surrogateescape").strip()
            if line.startswith("["):
                self._section = _folded(line[1:].partition("]")[0])
                yield _Line(file, found.span(), self._section)
            elif line[:1] not in "#;":
                name, _, value = map(str.strip, line.partition("="))
                section, is_include = self._section, _folded(name) == "include"
                is_file = is_include and value.startswith("/") and Path(value).is_file()
                inner = (
                    list(self._read(Path(value).resolve(), depth + 1))
                    if is_file and depth < _DEPTH_MAX
                    else []
                )
                has_sections = any(not e.name or e.has_sections for e in inner) or (
                    is_include and value.lower() == "registry"
                )
                yield _Line(file, found.span(), section, _folded(name), value, has_sections)
                yield from inner


def _folded(name: str) -> str:
    return re.sub(r"[ \t]", "", name.lower())

# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the lines of each section in smb.conf and the files that it includes. Functions raise OSError.

Samba reads an included file in place of its line. So a section can begin in one file, and go on in another.
A *variant* is a file that only some clients get, because its include has a variable such as %U.

Source: smb.conf(5), and Samba's lib/util/tini.c.
"""

from __future__ import annotations

import glob
import os
import re
from codecs import BOM_UTF8
from collections import defaultdict
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Final

from ctdbpy.host.files.atomic import rewrite_file
from ctdbpy.servers.smb import conf_files
from ctdbpy.servers.smb.smb_conf import RESERVED

_GLOBAL: Final = "global"
#: A comment, a header, or a parameter, which goes on after a backslash.
_LINE: Final = re.compile(rb"[ \t]*[#;][^\n]*\n?|(?:[^\n]*\\[ \t\r]*\n)*[^\n]*\n?")
_ADOPTED_HEADER: Final = re.compile(r"#adopted by ctdbctl#\s+\[([^]]*)\]")
_VARIABLE: Final = re.compile(r"%\$\(\w*\)|%\w")
_DEPTH_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class _Line:
    """A header, which has no name, or a parameter.

    Attributes:
        section: Folded.
        has_sections: It includes a file with further sections.
        is_open: It includes a file that is missing or has no settings, and may get some later.
    """

    file: Path
    span: tuple[int, int]
    section: str
    name: str = ""
    value: str = ""
    has_sections: bool = False
    is_open: bool = False

    @property
    def includes_variants(self) -> bool:
        return folded(self.name) == "include" and "%" in self.value


class SectionFiles:
    """The files as they are now, without our placeholders. Sections have their `folded` names.

    section: the one in which the first file begins.
    """

    def __init__(self, main: Path, section: str = _GLOBAL) -> None:
        self.main = main
        self._texts: dict[Path, bytes] = {}
        self._section = section
        self._spellings: dict[str, set[str]] = defaultdict(set)
        self._lines = list(self._read(main, 0))
        self._by_section: dict[str, list[_Line]] = {}
        #: By file and span, the sections that a line belongs to.
        self._owners: dict[object, set[str]] = defaultdict(set)
        #: By section, those that copy it.
        self.copied: dict[str, list[str]] = {}
        for line in self._lines:
            self._by_section.setdefault(line.section, []).append(line)
            self._owners[line.file, line.span].add(line.section)
            if folded(line.name) == "copy":
                self.copied.setdefault(folded(line.value), []).append(line.section)

    @property
    def sections(self) -> Collection[str]:
        return self._by_section.keys()

    @property
    def global_parameters(self) -> list[str]:
        """The names of the parameters in [global], as they are written."""
        lines = self._by_section.get(_GLOBAL, [])
        return [line.name for line in lines if line.name and folded(line.name) != "include"]

    @property
    def placeholders(self) -> list[str]:
        """The names of the shares that have one."""
        return conf_files.placeholders(self._texts[self.main])

    @cached_property
    def former_sections(self) -> set[str]:
        """The sections that the files no longer have. An administrator may have deleted our comments."""
        found = {*self._spellings, *map(folded, self.placeholders)}
        original = conf_files.original_of(self.main)
        if original.is_file():
            found.update(SectionFiles(original).sections)
        return found.difference(self.sections, RESERVED)

    @cached_property
    def early_copies(self) -> dict[str, str]:
        """The sections that copy another one above some of its parameters, each with that other one.

        testparm shows the copy without those. smbd reads its files again over what it has, and copies them.
        """
        last_line = {}
        for index, line in enumerate(self._lines):
            if line.name and line.file.name != conf_files.OVERRIDES_FILE:
                last_line[line.section] = index
        found: dict[str, str] = {}
        for index, line in enumerate(self._lines):
            source = folded(line.value)
            if folded(line.name) != "copy" or source in (line.section, _GLOBAL):
                continue
            if source in found or last_line.get(source, 0) > index:
                found[line.section] = found.get(source, source)
        return found

    def spellings(self, section: str) -> set[str]:
        """The names of a present or adopted section in lower case. To smbd, each is a share of its own."""
        return self._spellings.get(section, set())

    def variants(self) -> dict[Path, SectionFiles]:
        """The variants that exist now, also those that others include."""
        found: dict[Path, SectionFiles] = {}
        pending = [line for line in self._lines if line.includes_variants]
        while pending:
            # In [global], a file's first lines bear on the most.
            pending.sort(key=lambda each: each.section == _GLOBAL)
            line = pending.pop()
            for file in _files_for(line.value, self.main):
                if file not in found and file.resolve() not in self._texts:
                    found[file] = SectionFiles(file, line.section)
                    pending += [each for each in found[file]._lines if each.includes_variants]
        return found

    def client_includes(self) -> dict[str, str]:
        """For each section that some clients get with other parameters, a name that brings these in."""
        found: dict[str, str] = {}
        for files in (self, *self.variants().values()):
            for line in files._lines:
                if line.includes_variants:
                    for file in _files_for(line.value, self.main):
                        inner = SectionFiles(file, line.section)._lines
                        found |= {each.section: line.value for each in inner if each.name}
        for file in self.replacements():
            found[_GLOBAL] = str(file)
        return found

    def replacements(self) -> list[Path]:
        """The files that smbd reads in place of smb.conf, for some or all clients."""
        found = []
        for line in self._by_section.get(_GLOBAL, []):
            if folded(line.name) == "configfile":
                found += _files_for(line.value, self.main)
        return found

    def obstacle(self, section: str, together: Collection[str]) -> str:
        """Why the lines of a section cannot go together with those of these sections, or ""."""
        if source := self.early_copies.get(section):
            return f"it copies [{source}], which goes on further down; move those lines above the copy"
        advice = "if that line is not about this share, write '[global]' above it"
        for line in self._by_section.get(section, []):
            if line.includes_variants:
                return f"it includes {line.value!r}, which depends on the client; {advice}"
            if line.is_open:
                return f"it includes {line.value!r}, whose later content would be lost; {advice}"
            if not (os.access(line.file, os.W_OK) and os.access(line.file.parent, os.W_OK)):
                return f"'{line.file}' cannot be written"
            for other in sorted(self._owners[line.file, line.span]):
                if other not in together:
                    return f"[{other}] includes '{line.file}', too; adopt both together"
        for other in self.copied.get(section, []):
            if other not in together:
                return f"[{other}] copies it; adopt both together"
        return ""

    def comment_out(self, sections: Collection[str], reason: str = "adopted") -> None:
        """Turn these sections into comments. An include stays if it has further sections."""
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
        self._texts[file] = file.read_bytes()
        text = conf_files.with_blank_tail(self._texts[file])
        start = len(BOM_UTF8) if text.startswith(BOM_UTF8) else 0
        for found in _LINE.finditer(text, start):
            line = re.sub(rb"\\\s*\n", b"", found[0]).decode(errors="surrogateescape").strip()
            adopted = _ADOPTED_HEADER.match(line)
            if adopted:
                self._note_header(adopted[1])
            elif line.startswith("["):
                self._section = self._note_header(line[1:].partition("]")[0])
                yield _Line(file, found.span(), self._section)
            elif line[:1] not in "#;":
                yield from self._read_parameter(file, found.span(), line, depth)

    def _note_header(self, name: str) -> str:
        """Remember how a section is spelled, and return its folded name."""
        section = folded(name)
        if section in (_GLOBAL, "globals"):
            return _GLOBAL
        self._spellings[section].add(re.sub(r"[ \t]+", " ", name.lower()))
        return section

    def _read_parameter(self, file: Path, span: tuple[int, int], line: str, depth: int) -> list[_Line]:
        """The line, and those of the file that it includes."""
        section = self._section
        name, _, value = map(str.strip, line.partition("="))
        if folded(name) != "include" or not value:
            return [_Line(file, span, section, name, value)]
        if value.lower() == "registry":
            return [_Line(file, span, section, name, value, has_sections=True)]
        inner = []
        if value.startswith("/") and os.path.isfile(value) and depth < _DEPTH_MAX:
            inner = list(self._read(Path(value).resolve(), depth + 1))
        has_sections = any(not each.name or each.has_sections for each in inner)
        return [_Line(file, span, section, name, value, has_sections, is_open=not inner), *inner]


def _files_for(path: str, main: Path) -> list[Path]:
    """The files that a path with Samba's variables can mean, without smb.conf and our own files."""
    if not path.startswith("/") or Path(path).parent == conf_files.CHANNELS_DIRECTORY:
        return []
    known = {main, conf_files.original_of(main), main.with_name(conf_files.OVERRIDES_FILE)}
    known = {each.resolve() for each in known}
    matches = map(Path, sorted(glob.glob(_VARIABLE.sub("*", glob.escape(path)))))
    return [each for each in matches if each.is_file() and each.resolve() not in known]


def folded(name: str) -> str:
    """A name without case and spaces."""
    return re.sub(r"[ \t]", "", name.lower())

# SPDX-License-Identifier: GPL-3.0-or-later
"""Edits smb.conf and the files that it includes. No other module writes them. Functions raise OSError.

The files belong to the administrator, so each edit is marked, and leaves all other lines as they are:

    the head       at the start of smb.conf; includes `DEFAULTS_FILE`, so that all other lines override it
    a block        at the end; turns on clustering or the registry
    the overrides  a file that smb.conf includes last, for settings of sections that were made by hand
    the closing    at the very end, and only while shares are closed; see `share_gate`
    comments       in place of sections that have moved to the registry

Samba reads an included file in place of its line. So a section can begin in one file, and go on in another.

Source: smb.conf(5), and Samba's lib/util/tini.c.
"""

from __future__ import annotations

import glob
import os
import re
import shutil
from codecs import BOM_UTF8
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.host.files.atomic import rewrite_file, sync
from ctdbpy.services.smb.smb_conf import SambaConfiguration

CLUSTERING: Final = "clustering = yes"
#: Lies beside smb.conf. If that is a link to the cluster file system, all nodes share both files.
OVERRIDES_FILE: Final = "ctdbpy-continuous.conf"
#: On the node's own disk, because smb.conf may be shared. Samba ignores an include that is missing.
DEFAULTS_FILE: Final = Path("/run/ctdb/smb-defaults.conf")
_HEAD: Final = (
    "# Added by ctdbctl: defaults, which the lines below override.\n"
    f"[global]\n\tinclude = {DEFAULTS_FILE}\n\n"
)
_HEAD_PATTERN: Final = re.compile(re.escape(_HEAD.encode()).replace(b"\\\n", rb"\r?\n"))
_BEGIN: Final = "# Added by ctdbctl. 'net conf list' shows the settings and shares in the registry."
_END: Final = "# End of ctdbctl's lines."
_BLOCK: Final = re.compile(
    rf"(?s)(?:\r?\n){{0,2}}{re.escape(_BEGIN)}(.*?){re.escape(_END)}(?:\r?\n\Z)?".encode()
)
_OWN_LINE: Final = re.compile(
    rb"(?m)^[ \t]*(?:clustering = yes|include = registry|registry shares = yes)[ \t\r]*\n"
)
#: A [global] without parameters.
_EMPTY_SECTION: Final = re.compile(rb"\s*\[global\](?:\s|[#;].*+)*+(?:\[|\Z)")
_USES_REGISTRY: Final = re.compile(rb"(?im)^\s*(?:include|config *backend)\s*=\s*registry\s*$")
#: Above `clustering`, this line would make Samba open the host's own registry.
_EARLY_INCLUDE: Final = re.compile(rb"(?im)^(?=[ \t]*include\s*=\s*registry\s*$)")
_MOVED: Final = b"#moved to the end by ctdbctl#"
#: A comment, a header, or a parameter, which goes on after a backslash.
_LINE: Final = re.compile(rb"[ \t]*[#;][^\n]*\n?|(?:[^\n]*\\[ \t\r]*\n)*[^\n]*\n?")
_DEPTH_MAX: Final = 10
_CLOSING: Final = (
    b"\n# Added by ctdbpy while shares are closed, and removed afterwards.\n[global]\n\tinclude = "
)
_CLOSING_PATTERN: Final = re.compile(re.escape(_CLOSING) + rb".*(?:\n\Z)?")


# -- the head and the blocks -------------------------------------------------------------------


def has_block(text: bytes) -> bool:
    """Whether `add_block` has changed this smb.conf."""
    return _BLOCK.search(text) is not None


def has_clustering_block(text: bytes) -> bool:
    """Whether `add_block` has made this smb.conf clustered."""
    return any(CLUSTERING.encode() in block for block in _BLOCK.findall(text))


def has_registry_globals(text: bytes) -> bool:
    """Whether this smb.conf makes Samba read [global] from the registry, too."""
    return _USES_REGISTRY.search(text) is not None


def add_block(main: Path, lines: Sequence[str], undo: ExitStack) -> None:
    """Append lines of [global] to smb.conf. Before the first block, the file is copied."""
    text = main.read_bytes()
    if not has_block(text):
        copy = Path(f"{main}.before-ctdbpy")
        shutil.copy2(main, copy)
        sync(copy)
    if CLUSTERING in lines:
        text = _with_head(_EARLY_INCLUDE.sub(_MOVED, text))
    settings = "".join(f"\t{line}\n" for line in lines)
    block = f"\n\n{_BEGIN}\n[global]\n{settings}{_END}\n"
    _replace(main, text + block.encode(), undo)


def remove_last_block(main: Path) -> bool:
    """Undo the last `add_block`. Returns False if there is no block."""
    text = main.read_bytes()
    if not has_block(text):
        return False
    rewrite_file(main, without_last_block(text))
    return True


def make_standalone(main: Path) -> None:
    """In one step, remove the head and all blocks, and have smb.conf use the host's own registry."""
    text = without_blocks(main.read_bytes())
    if not has_registry_globals(text):
        text += b"\n\n# 'net conf list' shows these shares and settings.\n[global]\n\tinclude = registry\n"
    rewrite_file(main, text)


def without_blocks(text: bytes) -> bytes:
    """smb.conf without the head and all blocks."""
    text = _CLOSING_PATTERN.sub(b"", text)
    while has_block(text):
        text = without_last_block(text)
    return text


def without_last_block(text: bytes) -> bytes:
    """smb.conf without its last block. What an administrator has added in or below it stays in [global]."""
    blocks = list(_BLOCK.finditer(text))
    if not blocks:
        return text
    block = blocks[-1]
    above, below = text[: block.start()], text[block.end() :]
    kept = _OWN_LINE.sub(b"", block[1])
    if kept.strip() == b"[global]" and _EMPTY_SECTION.match(kept + below):
        kept = b""
    if len(blocks) == 1:
        above = _HEAD_PATTERN.sub(b"", above, count=1).replace(_MOVED, b"")
    return above + kept + below


def _with_head(text: bytes) -> bytes:
    if _HEAD_PATTERN.search(text):
        return text
    mark = BOM_UTF8 if text.startswith(BOM_UTF8) else b""
    return mark + _HEAD.encode() + text.removeprefix(mark)


# -- the closing -------------------------------------------------------------------------------


def add_closing(main: Path, include: str) -> bool:
    """Make this include the last line of smb.conf. Returns False if it is already."""
    text = main.read_bytes()
    wanted = _CLOSING_PATTERN.sub(b"", text) + _CLOSING + os.fsencode(include) + b"\n"
    if wanted != text:
        rewrite_file(main, wanted)
    return wanted != text


def remove_closing(main: Path) -> None:
    """Undo `add_closing`."""
    text, count = _CLOSING_PATTERN.subn(b"", main.read_bytes())
    if count:
        rewrite_file(main, text)


# -- the overrides -----------------------------------------------------------------------------


def override(
    main: Path, section: str, options: Mapping[str, str], undo: ExitStack, *, dropped: Collection[str] = ()
) -> None:
    """Give a section these parameters, whatever the other files say.

    dropped: the section's earlier overrides of these parameters end.
    """
    file = main.with_name(OVERRIDES_FILE)
    old_text = file.read_text(encoding="utf-8-sig") if file.exists() else ""
    sections = dict(SambaConfiguration.parse(old_text).sections)
    kept = {name: value for name, value in sections.get(section, {}).items() if name not in dropped}
    sections[section] = {**kept, **options}

    lines = ["# Written by ctdbctl. When you remove a share, remove it here, too."]
    for title, values in sections.items():
        lines.append(f"[{title}]")
        lines += [f"\t{name} = {value}" for name, value in values.items()]
    # Lines after the include would otherwise belong to the last share.
    lines.append("[global]\n")
    _replace(file, "\n".join(lines).encode(), undo)
    _include_last(main, file, undo)


def _include_last(main: Path, file: Path, undo: ExitStack) -> None:
    """Move an include to the end: Samba turns a share off if it first sees it without a path."""
    text = main.read_bytes()
    include = b"include = " + os.fsencode(file)
    if text.rstrip().endswith(b"\t" + include):
        return
    others = b"".join(line for line in text.splitlines(keepends=True) if line.strip() != include)
    _replace(main, others + b"\n\n[global]\n\t" + include + b"\n", undo)


def _replace(path: Path, content: bytes, undo: ExitStack) -> None:
    if not path.exists():
        path.touch()
        undo.callback(path.unlink)
        path.chmod(0o644)
    old_content = path.read_bytes()
    rewrite_file(path, content)
    undo.callback(rewrite_file, path, old_content)


# -- sections ----------------------------------------------------------------------------------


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

    def client_includes(self) -> dict[str, str]:
        """For each section that some clients get with other parameters, the name that brings these in."""
        found = {}
        for line in self._lines:
            if line.name not in ("include", "configfile") or "%" not in line.value:
                continue
            pattern = re.sub(r"%\$\(\w*\)|%.", "*", glob.escape(line.value))
            for file in filter(os.path.isfile, glob.glob(pattern)):
                section = line.section
                for text in map(str.strip, Path(file).read_text("utf-8-sig", "replace").splitlines()):
                    if text.startswith("["):
                        section = _folded(text[1:].partition("]")[0])
                    elif text[:1] not in "#;":
                        found["global" if line.name == "configfile" else section] = line.value
        return found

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

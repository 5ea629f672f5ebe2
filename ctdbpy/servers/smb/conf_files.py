# SPDX-License-Identifier: GPL-3.0-or-later
"""Edits smb.conf. Only this module and `section_files` write it. Functions raise OSError.

The files belong to the administrator, so each edit is marked, and leaves all other lines as they are:

    the head       at the start of smb.conf; includes `DEFAULTS_FILE`, so that all other lines override it
    a block        at the end; turns on clustering or the registry
    the overrides  a file that smb.conf includes last, for settings of sections that were made by hand
    placeholders   after all settings; have smbd load some shares of the registry early, see `share_lookup`
    the closing    at the very end, and only while shares are closed; see `share_gate`

Source: smb.conf(5), and Samba's lib/util/tini.c.
"""

from __future__ import annotations

import os
import re
import shutil
from codecs import BOM_UTF8
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from ctdbpy.host.files.atomic import rewrite_file, sync
from ctdbpy.servers.smb.smb_conf import MANAGED, SambaConfiguration

CLUSTERING: Final = "clustering = yes"
#: Lies beside smb.conf. If that is a link to the cluster file system, all nodes share both files.
OVERRIDES_FILE: Final = "ctdbpy-continuous.conf"
#: On the node's own disk, because smb.conf may be shared. Samba ignores an include that is missing.
DEFAULTS_FILE: Final = Path("/run/ctdb/smb-defaults.conf")
#: That file includes one of these, by the address that the client uses. They only set `interfaces`.
CHANNELS_DIRECTORY: Final = DEFAULTS_FILE.with_name("smb-channels")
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
_CLOSING: Final = (
    b"\n# Added by ctdbpy while shares are closed, and removed afterwards.\n[global]\n\tinclude = "
)
_CLOSING_PATTERN: Final = re.compile(re.escape(_CLOSING) + rb".*(?:\n\Z)?")
_PLACEHOLDERS_BEGIN: Final = (
    "# Added by ctdbpy, so that smbd loads these shares of the registry before a login."
)
_PLACEHOLDERS_END: Final = "# End of the placeholders."
_PLACEHOLDERS: Final = re.compile(
    rf"(?s)\n\n?{re.escape(_PLACEHOLDERS_BEGIN)}.*?{re.escape(_PLACEHOLDERS_END)}\r?\n?".encode()
)
#: The registry overrides all three. Without its section there, the share is hidden and admits no client.
#: Without any path, smbd would turn it off for good.
_PLACEHOLDER: Final = f"\tpath = dev/null/placeholder\n\tbrowseable = no\n\t{MANAGED} = placeholder\n"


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


def original_of(main: Path) -> Path:
    """The copy of smb.conf from before the first block."""
    return Path(f"{main}.before-ctdbpy")


def add_block(main: Path, lines: Sequence[str], undo: ExitStack) -> None:
    """Append lines of [global] to smb.conf. Before the first block, the file is copied."""
    text = main.read_bytes()
    if not has_block(text):
        copy = original_of(main)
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
    rewrite_file(main, without_last_block(with_placeholders(text, [])))
    return True


def make_standalone(main: Path) -> None:
    """In one step, remove the head and all blocks, and have smb.conf use the host's own registry."""
    text = without_blocks(main.read_bytes())
    if not has_registry_globals(text):
        text += b"\n\n# 'net conf list' shows these shares and settings.\n[global]\n\tinclude = registry\n"
    rewrite_file(main, with_placeholders(text, placeholders(text)))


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


# -- the placeholders --------------------------------------------------------------------------


def placeholders(text: bytes) -> list[str]:
    """The names of the shares that have a placeholder in this smb.conf."""
    lines = b"".join(_PLACEHOLDERS.findall(text)).decode(errors="replace")
    return [name for name in SambaConfiguration.parse(lines).sections if name != "global"]


def with_placeholders(text: bytes, names: Sequence[str]) -> bytes:
    """smb.conf with just these placeholders. They come last, to get all defaults of [global]."""
    if not names and not _PLACEHOLDERS.search(text):
        return text
    closing = b"".join(_CLOSING_PATTERN.findall(text))
    above, *below = _PLACEHOLDERS.split(_CLOSING_PATTERN.sub(b"", text))
    for lines in filter(None, below):
        # What an administrator has added below them stays in [global].
        is_global = not _EMPTY_SECTION.match(b"[global]\n" + lines)
        above += (b"\n[global]\n" if is_global else b"\n") + lines
    if names:
        sections = "".join(f"[{name}]\n{_PLACEHOLDER}" for name in names)
        above += f"\n\n{_PLACEHOLDERS_BEGIN}\n{sections}[global]\n{_PLACEHOLDERS_END}\n".encode()
    return above + closing


def set_placeholders(main: Path, names: Sequence[str]) -> None:
    """Give just these shares a placeholder."""
    text = main.read_bytes()
    wanted = with_placeholders(text, names)
    if wanted != text:
        rewrite_file(main, wanted)


def with_blank_tail(text: bytes) -> bytes:
    """smb.conf with only [global] for the placeholders and the closing. Other lines keep their offsets."""
    for pattern in (_PLACEHOLDERS, _CLOSING_PATTERN):
        text = pattern.sub(lambda found: b"\n[global]".ljust(len(found[0]) - 1) + b"\n", text)
    return text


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

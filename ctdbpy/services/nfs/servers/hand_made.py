# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads exports that were made by hand exactly, and turns them into comments. This module does no I/O.

Whatever a managed export cannot say is refused by its name, with InvalidArgument.

Source: exports(5) and ganesha-export-config(8).
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.errors import InvalidArgument
from ctdbpy.services.nfs.export_table import FSAL_PARAMETERS, Export, normalize_clients

_MARK: Final = "#adopted by ctdbctl# "
_LINE: Final = re.compile(r'(?m)^[ \t]*(?:"(/[^"\n]*)"|(/\S*))((?:\\\r?\n|[^#\n])*)')
#: For each of the kernel's switches: the default, and its opposite.
_SWITCHES: Final = {
    "ro": "rw",
    "root_squash": "no_root_squash",
    "secure": "insecure",
    "no_all_squash": "all_squash",
    "sync": "async",
    "no_subtree_check": "subtree_check",
    "wdelay": "no_wdelay",
    "hide": "nohide",
    "acl": "no_acl",
    "nocrossmnt": "crossmnt",
    "secure_locks": "insecure_locks",
}
_TOKEN: Final = re.compile(r""""(?:\\.|[^"\\])*"|'[^']*'|[#%].*|[{}=;,]|[^\s{}=;,#"']+""")
_SQUASHES: Final = dict.fromkeys(("root", "root_squash", "rootsquash"), True) | dict.fromkeys(
    ("none", "no_root_squash", "noidsquash"), False
)

#: A client, and its options by name in lower case.
_Rule = tuple[str, dict[str, str]]


def read_kernel(text: str, path: str) -> Export:
    """The export of all lines with this path. It has no id yet."""
    rules: list[_Rule] = []
    for line in (each for each in _LINE.finditer(text) if _path_of(each) == path):
        defaults, words = "", re.sub(r"\\\r?\n", " ", line[3]).split()
        # A line without a client admits all.
        for word in words + ["*"] * all(each[0] == "-" for each in words):
            if word[0] == "-":
                defaults = f"{defaults},{word[1:]}"
            else:
                client, _, own = word.removesuffix(")").partition("(")
                rules.append((client or "*", _kernel_options(f"{defaults},{own}")))
    clients, options = _common(rules)
    is_read_only, squashes, is_secure = (
        options.pop(e, None) is None for e in ("rw", "no_root_squash", "insecure")
    )
    return Export(
        path=path,
        export_id=0,
        clients=clients,
        read_only=is_read_only,
        root_squash=squashes,
        privileged_port=is_secure,
        options=options,
    )


def retire_kernel(text: str, paths: Collection[str]) -> str:
    return _LINE.sub(lambda line: _commented(line[0]) if _path_of(line) in paths else line[0], text)


def unescape(path: str) -> str:
    """Decode a path in exportfs's notation: special characters are octal numbers behind a backslash."""
    return os.fsdecode(
        re.sub(rb"\\([0-3][0-7]{2})", lambda found: bytes([int(found[1], 8)]), os.fsencode(path))
    )


def read_ganesha(text: str, export_id: int, path: str) -> Export:
    """text: the configuration with its includes. path: where the nodes have the export's files."""
    top = _parse(text)
    inherited = {name: value for each in top.named("export_defaults") for name, value in each.values.items()}
    if any(each.blocks for each in top.named("export_defaults")):
        raise InvalidArgument("EXPORT_DEFAULTS has clients of its own")
    block = next(_exports(top, [export_id]))
    if other := [each.name for each in block.blocks if each.name not in ("client", "fsal")]:
        raise InvalidArgument(f"it has the block {other[0].upper()}")
    own = {"access_type": inherited.get("access_type", "none"), "squash": inherited.get("squash", "root")}
    own |= block.values
    rules = [
        (client, own | each.values | {"clients": ""})
        for each in block.named("client")
        for client in each.values.get("clients", "").split(",")
    ]
    clients, options = _common(
        rules + [("*", own | {"clients": ""})] * (own["access_type"].lower() != "none")
    )
    access, squash = options.pop("access_type"), options.pop("squash")
    if access.upper() not in ("RO", "RW") or squash.lower() not in _SQUASHES:
        raise InvalidArgument(f"it has 'Access_Type = {access}' with 'Squash = {squash}'")
    found = Export(
        path=path,
        export_id=export_id,
        clients=clients,
        read_only=access.upper() == "RO",
        root_squash=_SQUASHES[squash.lower()],
    )
    if port := options.pop("privilegedport", ""):
        found["privileged_port"] = port.lower() in ("true", "yes", "on")
    if fsal := _fsal(block, options.pop("path")):
        found["fsal"] = fsal
    found["options"] = {
        n: v for n, v in options.items() if n not in ("clients", "export_id", "attr_expiration_time")
    }
    return found


def retire_ganesha(text: str, export_ids: Collection[int]) -> str:
    for each in reversed([*_exports(_parse(text), export_ids)]):
        start, end = each.span
        text = f"{text[:start]}{_commented(text[start:end])}\n{text[end:]}"
    return text


def _common(rules: Iterable[_Rule]) -> tuple[list[str], dict[str, str]]:
    """The clients, and the options that all of them have."""
    (first, options), *others = list(rules) or [("", {})]
    for client, own in others:
        if differing := _folded(own) ^ _folded(options):
            raise InvalidArgument(f"its clients {first!r} and {client!r} differ in {min(differing)[0]!r}")
    return normalize_clients(filter(None, [first, *(client for client, _ in others)])), options


def _folded(options: Mapping[str, str]) -> set[tuple[str, str]]:
    return {(name, value.lower()) for name, value in options.items()}


def _commented(text: str) -> str:
    return _MARK + text.replace("\n", f"\n{_MARK}")


def _path_of(line: re.Match[str]) -> str:
    return os.path.normpath(unescape(line[1] or line[2]))


def _kernel_options(text: str) -> dict[str, str]:
    """Those that are not the default. The last one wins."""
    found: dict[str, str] = {}
    for name, _, value in (each.partition("=") for each in text.split(",") if each):
        if name in _SWITCHES:
            found.pop(_SWITCHES[name], None)
        elif (name, value) != ("sec", "sys"):
            found["mountpoint" if name == "mp" else name] = (
                "0" if (name, value) == ("fsid", "root") else value
            )
    return found


@dataclass(slots=True)
class _Block:
    """Names are in lower case. The items of a list have commas between them."""

    name: str
    span: tuple[int, int] = (0, 0)
    values: dict[str, str] = field(default_factory=dict)
    blocks: list[_Block] = field(default_factory=list)

    def named(self, name: str) -> list[_Block]:
        return [each for each in self.blocks if each.name == name]


def _parse(text: str) -> _Block:
    stack = [_Block("")]
    words: list[re.Match[str]] = []
    for token in (each for each in _TOKEN.finditer(text) if each[0][0] not in "#%"):
        if token[0] not in "{};":
            words.append(token)
            continue
        if token[0] == "{" and words:
            stack[-1].blocks.append(block := _Block(words[-1][0].lower(), words[-1].span()))
            stack.append(block)
        elif words:
            name, value = words[0][0].lower(), "".join(each[0].strip("\"'") for each in words[2:])
            stack[-1].values[name] = ",".join(filter(None, [stack[-1].values.get(name), value]))
        if token[0] == "}" and len(stack) > 1:
            block = stack.pop()
            block.span = block.span[0], token.end()
        words = []
    return stack[0]


def _exports(top: _Block, export_ids: Collection[int]) -> Iterator[_Block]:
    for each in top.named("export"):
        if (number := each.values.get("export_id", "")).isdecimal() and int(number) in export_ids:
            yield each


def _fsal(export: _Block, inner_path: str) -> dict[str, str]:
    """Empty for the FSAL VFS."""
    values = {name: value for each in export.named("fsal") for name, value in each.values.items()}
    kind, spelled = values.pop("name", "").upper(), {each.lower(): each for each in FSAL_PARAMETERS}
    if kind not in ("VFS", "CEPH") or any(each.blocks for each in export.named("fsal")):
        raise InvalidArgument(f"it has the FSAL {kind!r}")
    if other := [name for name in values if kind == "VFS" or name not in spelled]:
        raise InvalidArgument(f"its FSAL has {other[0]!r}")
    return (
        {}
        if kind == "VFS"
        else {"Name": kind, "Path": inner_path} | {spelled[n]: v for n, v in values.items()}
    )

# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads NFS-Ganesha's exports by hand exactly, and edits them. This module does no I/O.

Whatever a managed export cannot say is refused by its name, with InvalidArgument.

Source: ganesha-export-config(8).
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import combinations
from typing import Final

from ctdbpy.errors import InvalidArgument
from ctdbpy.services.nfs.client_rules import Rule
from ctdbpy.services.nfs.export_table import FSAL_PARAMETERS, Export, from_rules

_MARK: Final = "#adopted by ctdbctl# "
_PORT_MARK: Final = " # for ctdbpy 0.3"
_TOKEN: Final = re.compile(r""""(?:\\.|[^"\\])*"|'[^']*'|[#%].*|[{}=;,]|[^\s{}=;,#"']+""")
_SQUASHES: Final = {
    **dict.fromkeys(("root", "root_squash", "rootsquash"), "root_squash"),
    **dict.fromkeys(("none", "no_root_squash", "noidsquash"), "no_root_squash"),
    **dict.fromkeys(("all", "all_squash", "allsquash", "all_anonymous", "allanonymous"), "all_squash"),
}
#: Parameters that are options of a rule, with the names of these.
_OPTIONS: Final = {"anonymous_uid": "anonuid", "anonymous_gid": "anongid", "sectype": "sec"}
_RIGHTS: Final = {"access_type": "none", "squash": "root", "privilegedport": "no"} | dict.fromkeys(
    _OPTIONS, ""
)
_ON: Final = ("true", "yes", "on")


def read_ganesha(text: str, export_id: int, path: str) -> Export:
    """text: the configuration with its includes. path: where the nodes have the export's files."""
    top = _parse(text)
    inherited = {name: value for each in top.named("export_defaults") for name, value in each.values.items()}
    if any(each.blocks for each in top.named("export_defaults")):
        raise InvalidArgument("EXPORT_DEFAULTS has clients of its own")
    block = next(_exports(top, [export_id]))
    if blocks := [each.name for each in block.blocks if each.name not in ("client", "fsal")]:
        raise InvalidArgument(f"it has the block {blocks[0].upper()}")
    own = {name: inherited.get(name, default) for name, default in _RIGHTS.items()} | block.values
    clients = [
        (host, own | each.values)
        for each in block.named("client")
        for host in each.values.get("clients", "").split(",")
    ] + [("*", own)] * (own["access_type"].lower() != "none")
    found = from_rules(path, rules := [_rule(*each) for each in clients])
    for one, other in combinations(rules, 2):
        if one.precedence > other.precedence and one.options != other.options and one.may_overlap(other):
            raise InvalidArgument(f"its client {one.host!r} hides {other.host!r}; put that one first")
    found["export_id"], options = export_id, _common_options(clients)
    if fsal := _fsal(block, options.pop("path")):
        found["fsal"] = fsal
    protocols = options.pop("protocols", "")
    if len(versions := [each for each in (3, 4) if str(each) in protocols]) == 1:
        found["versions"] = versions
    elif protocols:
        options["protocols"] = protocols
    if "manage_gids" in options:
        found["manage_gids"] = options.pop("manage_gids").lower() in _ON
    found["options"] = options
    return found


def retire_ganesha(text: str, export_ids: Collection[int]) -> str:
    for each in reversed([*_exports(_parse(text), export_ids)]):
        start, end = each.span
        text = f"{text[:start]}{commented(text[start:end])}\n{text[end:]}"
    return text


def require_ports(text: str, *, adds_defaults: bool) -> str:
    """Make privileged ports the default, and let the exports of this file go on without them.

    adds_defaults: no file has a block EXPORT_DEFAULTS, so this one gets it.
    """
    for block in reversed(_parse(text).blocks):
        is_default, own = block.name == "export_defaults", block.spans.get("privilegedport")
        if is_default and own:
            text = f"{text[: own[0]]}true{_PORT_MARK}, was {text[slice(*own)]}\n{text[own[1] :]}"
        elif is_default or (block.name == "export" and not own):
            setting = f" PrivilegedPort = {str(is_default).lower()};{_PORT_MARK}\n"
            text = text[: block.body] + setting + text[block.body :]
    return text + f"\nEXPORT_DEFAULTS {{ PrivilegedPort = true; }}{_PORT_MARK}\n" * adds_defaults


def restore_ports(text: str) -> str:
    """Undo `require_ports`."""
    added = r"(?:\nEXPORT_DEFAULTS \{ PrivilegedPort = true; \}| PrivilegedPort = \w+;)"
    return re.sub(rf"(?:{added}{_PORT_MARK}|true{_PORT_MARK}, was (\S+))\r?\n", r"\1", text)


def default_port(text: str) -> bool | None:
    """Whether EXPORT_DEFAULTS demands a privileged port; None without such a block."""
    blocks = _parse(text).named("export_defaults")
    return blocks[0].values.get("privilegedport", "").lower() in _ON if blocks else None


def commented(text: str) -> str:
    return _MARK + text.replace("\n", f"\n{_MARK}")


def _rule(host: str, values: Mapping[str, str]) -> Rule:
    access, squash = values["access_type"], values["squash"]
    if access.lower() not in ("ro", "rw") or squash.lower() not in _SQUASHES:
        raise InvalidArgument(f"its client {host!r} has 'Access_Type = {access}' with 'Squash = {squash}'")
    if set(values["sectype"].lower().split(",")) == {"none", "sys"}:  # The server's own default.
        values = {**values, "sectype": ""}
    options = [access.lower(), _SQUASHES[squash.lower()]]
    options += [f"{new}={values[old].replace(',', ':')}" for old, new in _OPTIONS.items() if values[old]]
    return Rule(host, privileged_port=values["privilegedport"].lower() in _ON).with_options(",".join(options))


def _common_options(clients: list[tuple[str, dict[str, str]]]) -> dict[str, str]:
    """The parameters that no rule has. All clients need the same."""
    skipped = (*_RIGHTS, "clients", "export_id", "attr_expiration_time")
    (first, options), *others = (
        (host, {name: value for name, value in values.items() if name not in skipped})
        for host, values in clients
    )
    for host, own in others:
        if differing := _folded(own) ^ _folded(options):
            raise InvalidArgument(f"its clients {first!r} and {host!r} differ in {min(differing)[0]!r}")
    return options


def _folded(options: Mapping[str, str]) -> set[tuple[str, str]]:
    return {(name, value.lower()) for name, value in options.items()}


@dataclass(slots=True)
class _Block:
    """Names are in lower case. The items of a list have commas between them.

    span, body, spans: where the text has the block, the start of its contents, and each value's last word.
    """

    name: str
    span: tuple[int, int] = (0, 0)
    body: int = 0
    spans: dict[str, tuple[int, int]] = field(default_factory=dict)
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
            stack[-1].blocks.append(block := _Block(words[-1][0].lower(), words[-1].span(), token.end()))
            stack.append(block)
        elif words:
            name, value = words[0][0].lower(), "".join(each[0].strip("\"'") for each in words[2:])
            stack[-1].values[name] = ",".join(filter(None, [stack[-1].values.get(name), value]))
            stack[-1].spans[name] = words[-1].span()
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

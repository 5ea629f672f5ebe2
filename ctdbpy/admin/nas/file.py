# SPDX-License-Identifier: GPL-3.0-or-later
"""nas.yaml: what `ctdbctl apply` reads and `ctdbctl dump` prints.

docs/reference/nas-yaml.md has its format.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import MISSING, dataclass, field, fields
from difflib import get_close_matches
from typing import Any, Final, get_args, get_origin, get_type_hints

from ctdbpy.config.parsing.quantities import parse_bool, parse_quantity
from ctdbpy.config.parsing.values import InvalidValue
from ctdbpy.config.yaml.parser import Mapping, Scalar, Sequence, Tree, describe_value, parse_yaml
from ctdbpy.config.yaml.writer import quoted
from ctdbpy.errors import ConfigError, InvalidArgument
from ctdbpy.nas import entries
from ctdbpy.nas.document import BYTES_MAX, Document
from ctdbpy.nas.entries import (
    Continuous,
    Export,
    LocalOpenIds,
    Lun,
    Receiver,
    Service,
    Share,
    Target,
    Value,
)
from ctdbpy.nas.kinds.account.model import Group, NextId, User
from ctdbpy.nas.kinds.share.model import option_name
from ctdbpy.nas.kinds.target.model import BLOCK_BYTES

_HEADING: Final = "# The shares, exports, LUNs and services of the cluster. 'ctdbctl apply FILE' makes it so."
_LISTS: Final[dict[str, type[Value]]] = {
    "groups": Group,
    "users": User,
    "shares": Share,
    "exports": Export,
    "targets": Target,
    "alerts": Receiver,
}
#: The parser needs about 0.5 kB for each value. 3,000 shares with all their fields stay below this.
_VALUES_MAX: Final = 200_000
_TOP: Final = (
    "domain",
    "services",
    "local open ids",
    "continuous shares",
    "durable shares",
    "next id",
    *_LISTS,
)
#: Names that an entry can have beside its fields.
_EXTRAS: Final = {"shares": ["continuous"], "alerts": ["url"]}


@dataclass(frozen=True, slots=True)
class Domain:
    """The arguments of `ctdbctl domain join`."""

    realm: str
    name: str
    dns_servers: list[str] = field(default_factory=list)
    register_dns: bool = True
    ou: str = ""


@dataclass(slots=True)
class NasFile:
    """The values by key, and the line of each. The domain's line has the key "domain". urls: by receiver."""

    source: str
    values: dict[str, Value] = field(default_factory=dict)
    lines: dict[str, int] = field(default_factory=dict)
    domain: Domain | None = None
    urls: dict[str, str] = field(default_factory=dict)

    def place(self, key: str) -> str:
        """FILE:LINE of an entry, or only the file."""
        return f"{self.source}:{self.lines[key]}" if key in self.lines else self.source


def parse(text: str, source: str) -> NasFile:
    """Read the file. Raises InvalidArgument with one line, which names the place and the cause."""
    require_small(len(text.encode(errors="replace")), source)
    if not text.strip():
        raise InvalidArgument(f"cannot apply '{source}': it is empty")
    file = NasFile(source)
    try:
        _read(file, parse_yaml(text, source, _VALUES_MAX))
    except ConfigError as error:
        raise InvalidArgument(str(error)) from None
    except _Invalid as error:
        raise InvalidArgument(f"cannot apply '{source}:{error.line}': {error}") from None
    return file


def require_small(size_bytes: int, source: str) -> None:
    """Raise InvalidArgument if the file is too large. A part of it could mean wider access."""
    if size_bytes > BYTES_MAX:
        raise InvalidArgument(f"cannot apply '{source}': it is larger than {BYTES_MAX // 1_000_000} MB")


def format_file(document: Document, domain: Domain | None) -> str:
    """The text for a document. Applying it changes nothing."""
    lines = [_HEADING]
    if domain:
        lines += ["domain:", *(f"  {each}" for each in format_value(domain))]
    services = [each.script for each in document.values(Service) if each.is_on]
    continuous = {Share.key_for(each.share): each for each in document.values(Continuous) if each.is_on}
    by_hand = [each for each in continuous.values() if not document.get(Share, each.share)]
    for name, items in (
        ("services", [each for each in services if not (domain and each == entries.WINBIND)]),
        ("continuous shares", [each.share for each in by_hand if not each.durable]),
        ("durable shares", [each.share for each in by_hand if each.durable]),
    ):
        lines += [f"{name}: [{', '.join(map(quoted, items))}]"] if items else []
    if document.is_on(LocalOpenIds()):
        lines.append("local open ids: yes")
    lines += [f"next id: {each.id}" for each in document.values(NextId)]
    for name, kind in _LISTS.items():
        values: list[Any] = document.values(kind)
        lines += [f"{name}:"] if values else []
        for value in values:
            first, *rest = format_value(value.for_file())
            if value.key in continuous:
                rest.append("continuous: durable" if continuous[value.key].durable else "continuous: yes")
            lines += [f"  - {first}", *(f"    {each}" for each in rest)]
    return "".join(f"{_escaped(line)}\n" for line in lines)


def format_value(value: Value | Lun | Domain) -> list[str]:
    """The lines of one value, without the fields that have their default."""
    lines = []
    for each in fields(value):
        item, name = getattr(value, each.name), each.name.replace("_", " ")
        default = each.default if each.default_factory is MISSING else each.default_factory()
        if each.name == "acls":
            item = bool(item)  # Without it, a share that the file adds would depend on its directory.
        if item in (default, {}) or each.name in entries.DERIVED:
            continue
        if each.name == "luns":
            lines += ["luns:", *(f"  - {{{', '.join(format_value(lun))}}}" for lun in item)]
        elif isinstance(item, dict):
            lines += [f"{name}:", *(f"  {quoted(key)}: {quoted(text)}" for key, text in sorted(item.items()))]
        elif each.name == "quota":
            lines.append(f"{name}: {format_size(item)}")
        elif isinstance(item, list):
            lines.append(f"{name}: [{', '.join(map(quoted, map(str, item)))}]")
        else:
            lines.append(
                f"{name}: {('yes' if item else 'no') if isinstance(item, bool) else quoted(str(item))}"
            )
    return lines


def format_size(size_bytes: int) -> str:
    """A size with the largest unit that keeps it exact."""
    units = {"TiB": 1 << 40, "TB": 10**12, "GiB": 1 << 30, "GB": 10**9, "MiB": 1 << 20, "MB": 10**6, "": 1}
    return next(f"{size_bytes // each}{name}" for name, each in units.items() if size_bytes % each == 0)


def _escaped(line: str) -> str:
    """Such characters stand only between double quotes, where YAML has escapes. A terminal may obey them."""
    return line if line.isprintable() else "".join(c if c.isprintable() else f"\\U{ord(c):08X}" for c in line)


class _Invalid(Exception):
    def __init__(self, tree: Tree, text: object) -> None:
        super().__init__(str(text))
        self.line = tree.line


def _read(file: NasFile, tree: Tree) -> None:
    top = _fields(tree, "the file", _TOP)
    if "domain" in top:
        file.domain, file.lines["domain"] = _record(Domain, top["domain"]), top["domain"].line
    for item in _items(top.get("services")):
        _add(file, Service(_text(item, "a service").removesuffix(".script")), item)
    if flag := top.get("local open ids"):
        _add(file, LocalOpenIds(_convert(bool, "local open ids", flag)), flag)
    if number := top.get("next id"):
        _add(file, NextId(_convert(int, "next id", number)), number)
    for item in _items(top.get("continuous shares")):
        _add(file, Continuous(_text(item, "a share")), item)
    for item in _items(top.get("durable shares")):
        _add(file, Continuous(_text(item, "a share"), durable=True), item)
    for name, kind in _LISTS.items():
        if len(items := _items(top.get(name))) > kind.LIMIT:
            raise _Invalid(top[name], f"it has {len(items)} {name}; the most is {kind.LIMIT}")
        for item in items:
            extra: dict[str, Tree | None] = dict.fromkeys(_EXTRAS.get(name, ()))
            value = _record(kind, item, extra)
            _add(file, value, item)
            if flag := extra.get("continuous"):
                _add_continuous(file, value.name, flag)
            if url := extra.get("url"):
                file.urls[value.identity] = _text(url, "'url'").strip()


def _add_continuous(file: NasFile, share: str, flag: Tree) -> None:
    if _text(flag, "'continuous'").strip().lower() == "durable":
        _add(file, Continuous(share, durable=True), flag)
    elif _convert(bool, "continuous", flag):
        _add(file, Continuous(share), flag)


def _add(file: NasFile, value: Value, tree: Tree) -> None:
    try:
        value = value.normalized()
    except InvalidArgument as error:
        raise _Invalid(tree, error) from None
    if (key := value.key) in file.values:
        raise _Invalid(tree, f"{value} is on line {file.lines[key]} already")
    file.values[key], file.lines[key] = value, tree.line


_HINTS: Final = {each: get_type_hints(each) for each in (*_LISTS.values(), Lun, Domain)}


def _record(kind: type[Any], tree: Tree, extra: dict[str, Tree | None] | None = None) -> Any:
    """A dataclass from names with values. extra: further names; their values are put there."""
    what = f"a{'n' * (kind is Export)} {'LUN' if kind is Lun else kind.__name__.lower()}"
    known = {each.name.replace("_", " "): each for each in fields(kind) if each.name not in entries.DERIVED}
    given = _fields(tree, what, (*known, *(extra or ())))
    arguments = {}
    for name, each in known.items():
        if name in given:
            arguments[each.name] = _convert(_HINTS[kind][each.name], name, given[name])
        elif each.default is MISSING and each.default_factory is MISSING:
            raise _Invalid(tree, f"{what} needs '{name}'")
    if extra:
        extra |= {name: given.get(name) for name in extra}
    return kind(**arguments)


def _convert(hint: Any, name: str, tree: Tree) -> Any:
    if get_origin(hint) is list:
        return [_convert(get_args(hint)[0], name, each) for each in _items(tree)]
    if name == "options":
        return _options(tree)
    if hint is Lun:
        return _record(Lun, tree)
    text = _text(tree, f"'{name}'")
    try:
        if hint in (bool, bool | None):
            return parse_bool(text)
        if name in ("size", "quota"):
            return parse_quantity(text, "bytes", multiple_of=BLOCK_BYTES if name == "size" else 1)
        return parse_quantity(text) if hint is int else text
    except InvalidValue as error:
        raise _Invalid(tree, f"{text!r} cannot be used for '{name}'; {error}") from None


def _options(tree: Tree) -> dict[str, str]:
    if not isinstance(tree, Mapping):
        raise _Invalid(
            tree, f"'options' is {describe_value(tree)}; write Samba's parameters with their values"
        )
    found = {}
    for key, value in tree:
        if (name := option_name(key.text)) in found:
            raise _Invalid(key, f"'options' has {name!r} twice")
        if isinstance(value, Scalar) and value.is_null:
            raise _Invalid(key, f"{name!r} has no value; write '' for an empty one")
        found[name] = _text(value, repr(name)).strip(" ")
    return found


def _fields(tree: Tree, what: str, known: tuple[str, ...]) -> dict[str, Tree]:
    """The values that are not empty. Names may have any case, and '-' or '_' for a space."""
    if not isinstance(tree, Mapping):
        raise _Invalid(tree, f"{what} is {describe_value(tree)}; write names with values: {', '.join(known)}")
    found = dict(_named(tree, what, known))
    for name in ("allow", "read", "write", "sec"):
        # A template's loop over no names leaves this, and it would admit everybody.
        if isinstance(value := found.get(name), Scalar) and value.is_null:
            raise _Invalid(value, f"'{name}' has no value; give names, or leave it out")
    return {name: each for name, each in found.items() if not (isinstance(each, Scalar) and each.is_null)}


def _named(tree: Mapping, what: str, known: tuple[str, ...]) -> Iterator[tuple[str, Tree]]:
    seen = set()
    for key, value in tree:
        name = key.text.lower().replace("_", " ").replace("-", " ")
        if name not in known:
            similar = get_close_matches(name, known, n=1)
            hint = f"did you mean '{similar[0]}'?" if similar else f"known are {', '.join(known)}"
            raise _Invalid(key, f"{what} has no {key.text!r}; {hint}")
        if name in seen:
            raise _Invalid(key, f"{what} has '{name}' twice")
        seen.add(name)
        yield name, value


def _items(tree: Tree | None) -> tuple[Tree, ...]:
    """A single item needs no list."""
    return () if tree is None else tree.items if isinstance(tree, Sequence) else (tree,)


def _text(tree: Tree, what: str) -> str:
    if not isinstance(tree, Scalar):
        raise _Invalid(tree, f"{what} is {describe_value(tree)}; write one value")
    return tree.text

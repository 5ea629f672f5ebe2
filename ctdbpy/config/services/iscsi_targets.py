# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads iscsi.yaml, which declares the iSCSI targets and LUNs. It is the same on every node.

Initiators recognize a LUN by its serial number, its NAA identifier and the target's number. All three depend
only on names in the file. So they are the same on every node, and do not change when an address moves.
"""

from __future__ import annotations

import hashlib
import ipaddress
import os
import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.addresses import parse_address, why_not_an_address
from ctdbpy.config.parsing.files import decode_text, read_text
from ctdbpy.config.parsing.quantities import parse_bool
from ctdbpy.config.parsing.values import InvalidValue
from ctdbpy.config.services.iscsi_model import IscsiConfig, Lun, Target
from ctdbpy.config.yaml.parser import Mapping, Scalar, Sequence, Tree, describe_value, parse_yaml
from ctdbpy.errors import ConfigError

#: SCSI has one byte for the number. LUN 0 is the controller that tgtd creates itself.
LUN_MAX: Final = 255
SERIAL_MAX: Final = 36
#: tgtd stores the target's number in 28 bits of an identifier.
_NUMBER_BITS: Final = 28

_TARGET_KEYS: Final = (
    "name",
    "address",
    "initiators",
    "user",
    "password file",
    "reservations",
    "luns",
)
_LUN_KEYS: Final = ("number", "file", "write cache", "read only", "sparse", "serial", "identifier")
_NAME: Final = re.compile(r"(iqn\.[0-9]{4}-[0-9]{2}\.[a-z0-9.-]+(:[^\s,'\"]+)?|eui\.[0-9A-F]{16})")
_NAME_MAX: Final = 223
_SERIAL: Final = re.compile(r"[A-Za-z0-9._-]+")
_IDENTIFIER: Final = re.compile(r"6[0-9a-f]{31}")
_LOST: Final = "lost"
_SECRET: Final = re.compile(r"[!-~]{12,16}")


def load(path: Path) -> IscsiConfig | None:
    """Read the file, None if it does not exist. Raises ConfigError that lists all invalid lines."""
    text = read_text(path)
    return None if text is None else parse(text, str(path))


def parse(text: str, source: str) -> IscsiConfig:
    """Parse the file's text; `source` is its name for errors. Raises ConfigError for all invalid lines."""
    return _Reader(source).read(parse_yaml(text, source))


def find_problem(text: str, *, with_passwords: bool) -> str:
    """The first error in a text that a program has written, without its line; "" if there is none."""
    reader = _Reader("", with_passwords=with_passwords)
    with suppress(ConfigError):
        reader.read(parse_yaml(text, ""))
        return ""
    return min(reader.problems, default=(0, "it has a character that YAML does not allow"))[1]


def admits_several(initiators: Collection[str]) -> bool:
    return len(initiators) > 1 or any(each == "any" or _is_network(each) for each in initiators)


def identifier_of(target: str, lun: int) -> str:
    """The default NAA identifier (type 6) of a LUN: 100 bits of a hash of the target's name and `lun`."""
    digest = hashlib.sha256(f"{target} {lun}".encode()).hexdigest()
    return f"6{'0' * 6}{digest[:25]}"


def number_of(target: str) -> int:
    """The target's number in tgtd, a hash of its name. Never 0."""
    digest = hashlib.sha256(target.encode()).digest()
    return int.from_bytes(digest[:8], "big") % ((1 << _NUMBER_BITS) - 1) + 1


class _Reader:
    """Reads the tree once and collects all problems. Invalid entries are missing in the result."""

    def __init__(self, source: str, *, with_passwords: bool = True) -> None:
        self._source = source
        self._with_passwords = with_passwords
        self.problems: list[tuple[int, str]] = []
        self._files: dict[str, int] = {}
        self._names: dict[str, int] = {}
        self._numbers: dict[int, str] = {}
        self._identities: dict[str, int] = {}
        self._passwords: dict[tuple[str, str], str] = {}

    def read(self, tree: Tree) -> IscsiConfig:
        top = self._fields(tree, "the file", ("targets",))
        targets = [self._target(item) for item in self._items(top.get("targets"), "targets")]
        if self.problems:
            lines = (f"{self._source}:{line}: {text}" for line, text in sorted(set(self.problems)))
            raise ConfigError("cannot load the iSCSI targets: " + "\n".join(lines))
        return IscsiConfig(tuple(target for target in targets if target is not None))

    # -- targets -----------------------------------------------------------------------------------

    def _target(self, tree: Tree) -> Target | None:
        fields = self._fields(tree, "a target", _TARGET_KEYS)
        if not isinstance(tree, Mapping):
            return None
        name = self._name(fields.get("name"), tree.line)
        address = self._address(fields.get("address"), tree.line)
        initiators = tuple(self._initiators(fields.get("initiators"), tree.line))
        self._check_reservations(fields.get("reservations"), name, initiators, tree.line)
        user, password = self._credentials(fields, address, tree.line)
        luns = tuple(self._luns(fields.get("luns"), name, tree.line))
        return Target(name, number_of(name), address, initiators, user, password, luns)

    def _name(self, tree: Tree | None, line: int) -> str:
        if tree is None:
            self._add_error(line, "the target has no name; write 'name: iqn.YEAR-MONTH.DOMAIN:WORD'")
        if tree is None or (text := self._text(tree, "name")) is None:
            return ""
        if _NAME.fullmatch(text) is None or len(text) > _NAME_MAX:
            self._add_error(
                tree.line,
                f"'{text}' is not the name of a target; write it as iqn.YEAR-MONTH.DOMAIN:WORD, "
                "in lower case, with a domain that was yours in that month, reversed",
            )
            return text
        self._check_unique(self._names, text, tree.line, f"target '{text}'", "give one of them another name")
        number = number_of(text)
        if self._numbers.setdefault(number, text) != text:
            self._add_error(
                tree.line,
                f"'{text}' has the same number in tgtd as '{self._numbers[number]}'; change one of the names",
            )
        return text

    def _address(self, tree: Tree | None, line: int) -> str:
        if tree is None:
            self._add_error(
                line, "the target has no address; write 'address:' and one of the public addresses"
            )
        if tree is None or (text := self._text(tree, "address")) is None:
            return ""
        address = parse_address(text)
        if address is None:
            self._add_error(tree.line, f"'{text}' is not valid: {why_not_an_address(text)}")
        return address or ""

    def _initiators(self, tree: Tree | None, line: int) -> Iterator[str]:
        if tree is None:
            self._add_error(
                line,
                "it does not say which initiators may log in; write 'initiators:' and their names or "
                "addresses, or 'any'",
            )
            return
        # A single initiator needs no list.
        is_single = isinstance(tree, Scalar) and not tree.is_null
        for item in (tree,) if is_single else self._items(tree, "initiators"):
            text = self._text(item, "an initiator")
            if text is None:
                continue
            if text.lower() == "any" or _NAME.fullmatch(text) is not None:
                yield "any" if text.lower() == "any" else text
                continue
            try:
                network = ipaddress.ip_network(text)
                yield str(network if network.num_addresses > 1 else network.network_address)
            except ValueError:
                self._add_error(
                    item.line,
                    f"'{text}' is not an initiator; write its name (iqn...), address or network, or 'any'",
                )

    def _check_reservations(
        self, tree: Tree | None, name: str, initiators: tuple[str, ...], line: int
    ) -> None:
        """Check that a target for several initiators says `reservations: lost`.

        Persistent reservations are lost when the address moves, so the administrator has to confirm this.
        """
        text = self._text(tree, "reservations")
        if tree is not None and text is not None and text != _LOST:
            self._add_error(
                tree.line,
                f"reservations cannot be '{text}': they are in tgtd's memory; write '{_LOST}', or nothing",
            )
        if tree is None and admits_several(initiators):
            self._add_error(
                line,
                f"several initiators may share '{name}', but persistent reservations, with which they could "
                f"keep each other out, are lost when the address moves; write 'reservations: {_LOST}' if "
                "none of them relies on them, or leave one initiator",
            )

    def _credentials(self, fields: dict[str, Tree], address: str, line: int) -> tuple[str, str]:
        user = self._text(fields.get("user"), "user")
        path = self._text(fields.get("password file"), "password file")
        if (user is None) != (path is None):
            self._add_error(line, "'user' and 'password file' go together; write both, or none")
        if user is None or path is None or not self._with_passwords:
            return "", ""
        where = fields["password file"].line
        try:
            secret = decode_text(Path(path).read_bytes(), path, is_secret=True).strip()
        except OSError as error:
            self._add_error(where, f"the password cannot be read from '{path}': {error.strerror}")
            return user, ""
        except ConfigError as error:
            self._add_error(where, str(error))
            return user, ""
        if _SECRET.fullmatch(secret) is None:
            self._add_error(
                where, f"'{path}' has no password of 12 to 16 printable ASCII characters; write one there"
            )
        if self._passwords.setdefault((address, user), secret) != secret:
            self._add_error(
                where,
                f"user '{user}' has two passwords at '{address}'; use one password, or two user names",
            )
        return user, secret

    # -- LUNs --------------------------------------------------------------------------------------

    def _luns(self, tree: Tree | None, target: str, line: int) -> Iterator[Lun]:
        numbers: dict[str, int] = {}
        if tree is None:
            self._add_error(line, "the target has no LUNs; list them under 'luns', each with number and file")
            return
        for item in self._items(tree, "luns"):
            fields = self._fields(item, "a LUN", _LUN_KEYS)
            if not isinstance(item, Mapping):
                continue
            number = self._number(fields.get("number"), item.line)
            self._check_unique(
                numbers, str(number), item.line, f"LUN {number}", "give one of them another number"
            )
            file = self._file(fields.get("file"), item.line)
            identifier = self._matching(
                fields, "identifier", _IDENTIFIER, "32 hexadecimal digits in lower case, the first a 6"
            ) or identifier_of(target, number)
            serial = self._matching(fields, "serial", _SERIAL, "letters, digits, '.', '_' and '-'")
            if serial is not None and len(serial) > SERIAL_MAX:
                self._add_error(
                    fields["serial"].line, f"'{serial}' is too long; write at most {SERIAL_MAX} letters"
                )
            self._check_unique(
                self._identities,
                identifier,
                item.line,
                f"identifier '{identifier}'",
                "initiators would treat two disks as one",
            )
            yield Lun(
                number,
                file,
                write_cache=self._flag(fields, "write cache"),
                read_only=self._flag(fields, "read only"),
                sparse=self._flag(fields, "sparse"),
                serial=serial or identifier,
                identifier=identifier,
            )

    def _number(self, tree: Tree | None, line: int) -> int:
        if tree is None:
            self._add_error(
                line, "the LUN has no number; write 'number: 1' for the first, and never change it"
            )
        if tree is None or (text := self._text(tree, "number")) is None:
            return 0
        if not text.isdecimal() or not 1 <= int(text) <= LUN_MAX:
            self._add_error(tree.line, f"'{text}' is not the number of a LUN; write one from 1 to {LUN_MAX}")
            return 0
        return int(text)

    def _file(self, tree: Tree | None, line: int) -> str:
        if tree is None:
            self._add_error(line, "the LUN has no file; write 'file:' and a path on the cluster file system")
        if tree is None or (text := self._text(tree, "file")) is None:
            return ""
        if not text.startswith("/") or "," in text or not text.isprintable():
            self._add_error(
                tree.line,
                f"'{text}' cannot be used: tgtd needs absolute paths (/...) without commas; rename the file",
            )
            return text
        path = os.path.normpath(text)
        self._check_unique(
            self._files, path, tree.line, f"'{path}'", "a file can be only one LUN; remove one of them"
        )
        return path

    # -- parts of the tree -------------------------------------------------------------------------

    def _matching(
        self, fields: dict[str, Tree], name: str, pattern: re.Pattern[str], rule: str
    ) -> str | None:
        text = self._text(fields.get(name), name)
        if text is not None and pattern.fullmatch(text) is None:
            self._add_error(fields[name].line, f"'{text}' is not valid: {name} is {rule}")
        return text

    def _flag(self, fields: dict[str, Tree], name: str) -> bool:
        text = self._text(fields.get(name), name)
        try:
            return text is not None and parse_bool(text)
        except InvalidValue:
            self._add_error(fields[name].line, f"'{text}' cannot be used for '{name}'; write 'yes' or 'no'")
            return False

    def _text(self, tree: Tree | None, what: str) -> str | None:
        if tree is None:
            return None
        if isinstance(tree, Scalar) and not tree.is_null and tree.text:
            return tree.text
        self._add_error(tree.line, f"'{what}' is {describe_value(tree)}; write one word or number")
        return None

    def _items(self, tree: Tree | None, what: str) -> tuple[Tree, ...]:
        if tree is None:
            return ()
        if isinstance(tree, Sequence) and tree.items:
            return tree.items
        self._add_error(
            tree.line, f"'{what}' is {describe_value(tree)}; write a list, each entry after a '-'"
        )
        return ()

    def _fields(self, tree: Tree, what: str, known: tuple[str, ...]) -> dict[str, Tree]:
        if not isinstance(tree, Mapping):
            self._add_error(
                tree.line, f"{what} is {describe_value(tree)}; write names with values: {', '.join(known)}"
            )
            return {}
        found: dict[str, Tree] = {}
        for key, value in tree:
            if key.text in known:
                found[key.text] = value
            else:
                self._add_error(key.line, f"{what}: '{key.text}' is not known; known are {', '.join(known)}")
        return found

    def _check_unique(self, seen: dict[str, int], key: str, line: int, what: str, remedy: str) -> None:
        if seen.setdefault(key, line) != line:
            self._add_error(line, f"{what} is on line {seen[key]} already; {remedy}")

    def _add_error(self, line: int, text: str) -> None:
        self.problems.append((line, text))


def _is_network(text: str) -> bool:
    return "/" in text and not text.startswith(("iqn.", "eui."))

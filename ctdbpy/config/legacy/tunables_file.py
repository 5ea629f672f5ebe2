# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads ctdb.tunables and tunables.d: the initial values of tunables.

As in upstream's daemon, an invalid line is reported and ignored; all others are used.
Source: ctdb-tunables(7).
"""

from __future__ import annotations

import difflib
import locale
import re
from pathlib import Path

from ctdbpy.config.parsing.files import check_symlink, read_text
from ctdbpy.config.parsing.inifile import MalformedLine, Option, Section, parse_items
from ctdbpy.config.parsing.notes import Ignored
from ctdbpy.config.parsing.quantities import parse_quantity
from ctdbpy.config.parsing.values import InvalidValue, octal_warning, parse_c_integer
from ctdbpy.config.schema.old_names import ALGORITHMS, REMOVED_TUNABLES, migration_hint
from ctdbpy.config.schema.old_names import TUNABLES as TUNABLES_OF_OLD
from ctdbpy.errors import ConfigError
from ctdbpy.wire.tunables import OWN_TUNABLES, TUNABLES, Tunables

OBSOLETE = "this tunable is obsolete and does nothing; remove the line"

_NUMBER = re.compile(r"\+?(0[xX][0-9a-fA-F]+|0[0-7]*|[1-9][0-9]*)")
_SPECS = {spec.name.lower(): spec for spec in (*TUNABLES, *OWN_TUNABLES)}


def load_tunables(file: Path, directory: Path) -> tuple[Tunables, tuple[str, ...]]:
    """Read `file`, then each *.tunables in `directory`, in collation order. Later lines win.

    Both may be missing. Returns the tunables, and one text for each invalid line. Never raises ConfigError.
    """
    tunables = Tunables()
    errors: list[str] = []
    for path in (file, *_files_of(directory, errors)):
        try:
            text = read_text(path)
        except ConfigError as error:
            errors += (Ignored(f"{line}; until then the file is ignored") for line in str(error).split("\n"))
            continue
        if text is not None:
            tunables = _apply(tunables, text, str(path), errors)
    return tunables, tuple(errors)


def _files_of(directory: Path, errors: list[str]) -> list[Path]:
    try:
        check_symlink(directory)
        found = [path for path in directory.iterdir() if path.name.endswith(".tunables")]
    except FileNotFoundError:
        return []
    except ConfigError as error:
        errors.append(Ignored(f"{error}; until then it is ignored"))
        return []
    except OSError as error:
        errors.append(f"cannot read '{directory}': {error.strerror}")
        return []
    return sorted(found, key=lambda path: locale.strxfrm(path.name))


def _apply(tunables: Tunables, text: str, source: str, errors: list[str]) -> Tunables:
    for item in parse_items(text):
        match item:
            case MalformedLine(line, bad, reason):
                errors.append(Ignored(f"{source}:{line}: '{bad}' is ignored: {reason}"))
            case Section(line, name):
                errors.append(
                    Ignored(
                        f"{source}:{line}: '[{name}]' is ignored: this file has no sections; remove the line"
                    )
                )
            case Option(line, name, value):
                found = parse_tunable(name, value)
                if isinstance(found, str):
                    errors.append(Ignored(f"{source}:{line}: '{name}' is ignored: {found}"))
                else:
                    tunables = tunables.replaced(*found)
                    if value and (note := octal_warning(value.strip())):
                        errors.append(f"{source}:{line}: '{name}' {note}")
    return tunables


def normalize_tunable(name: str, text: str) -> str:
    """Convert a YAML value, such as '5 min', to the form of ctdb.tunables. Raises InvalidValue."""
    spec = _SPECS.get(name.lower())
    return str(parse_quantity(text, spec.unit)) if spec is not None and not spec.obsolete else text


def parse_tunable(name: str, value: str | None) -> tuple[str, int] | str:
    """Parse a line. Returns the tunable's exact name and number, or a text: the error and its remedy."""
    spec = _SPECS.get(name.lower())
    if name.lower() in REMOVED_TUNABLES:
        return OBSOLETE
    if spec is None and name.startswith("CTDB_"):
        return migration_hint(name)
    if spec is None:
        similar = difflib.get_close_matches(name.lower(), sorted(_SPECS), n=1)
        return "there is no such tunable" + (
            f"; did you mean '{_SPECS[similar[0]].name}'?" if similar else ""
        )
    if algorithm := ALGORITHMS.get((name.lower(), value or "")):
        return f"it is 'IPAllocAlgorithm={algorithm}' today"
    if spec.obsolete:
        replacement = TUNABLES_OF_OLD.get(name.lower())
        return (
            migration_hint(name) if replacement is not None and value == replacement.old_value else OBSOLETE
        )
    if not value:
        return "it has no value; write NAME=NUMBER"
    found = _NUMBER.fullmatch(value)
    if found is None:
        if _NUMBER.match(value.strip("\"'")) and "#" in value:
            return f"'{value}' has a comment, which needs a line of its own"
        return f"'{value}' is not a whole number from 0 (0x for hexadecimal, a leading 0 for octal)"
    try:
        number = parse_c_integer(found.group())
    except InvalidValue as error:
        return str(error)
    return spec.why_not(number) or (spec.name, number)

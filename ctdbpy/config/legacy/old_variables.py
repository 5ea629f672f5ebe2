# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads configurations from before Samba 4.9: shell variables in ctdbd.conf, sysconfig/ctdb or default/ctdb.

Newer daemons ignore these files, but many clusters and instructions still have them. The daemon warns about
them, and `ctdbctl config import` imports them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from ctdbpy.config.legacy.script_options import parse_plain_options, unread_options
from ctdbpy.config.legacy.tunables_file import read_tunable
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.parsing.inifile import Option, parse_items
from ctdbpy.config.parsing.values import Context, Invalid, Value
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.old_names import GONE, LIMITS, SCRIPTS, SETTINGS, TUNABLES, Today, advice
from ctdbpy.config.schema.settings import Settings
from ctdbpy.config.schema.table import SETTINGS as SPECS
from ctdbpy.errors import ConfigError
from ctdbpy.wire.tunables import Tunables

_SPECS: Final = {(spec.section, spec.option): spec for spec in SPECS}
_VARIABLE: Final = re.compile(r"^[^#\n]*\bCTDB_\w+[ \t]*=", re.MULTILINE)


@dataclass(slots=True)
class OldVariables:
    """The values of the old files under their current names. `left_out` explains which ones are ignored."""

    files: tuple[str, ...] = ()
    settings: dict[str, Value] = field(default_factory=dict)
    tunables: dict[str, int] = field(default_factory=dict)
    options: dict[str, str] = field(default_factory=dict)
    #: Path of the nodes file if it is not the default one.
    nodes: str = ""
    public_addresses: str = ""
    scripts: list[str] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)

    def into(self, settings: Settings, tunables: Tunables) -> tuple[Settings, Tunables]:
        """Add the old values to the current ones, unless those were changed from their defaults."""
        default, plain = Settings(), Tunables()
        new = {
            name: value
            for name, value in self.settings.items()
            if getattr(settings, name) == getattr(default, name)
        }
        for name, number in self.tunables.items():
            if tunables.get(name) == plain.get(name):
                tunables = tunables.replaced(name, number)
        return replace(settings, **new), tunables  # type: ignore[arg-type]


def old_files(paths: Paths) -> Iterator[tuple[Path, str]]:
    """The old files that set at least one variable, with their texts. Raises ConfigError."""
    places = [paths.etc / "ctdbd.conf"]
    if paths.etc == Path("/etc/ctdb"):
        places += [Path("/etc/sysconfig/ctdb"), Path("/etc/default/ctdb")]
    else:
        places += [paths.etc / "sysconfig" / "ctdb", paths.etc / "default" / "ctdb"]
    for path in places:
        text = read_text(path)
        if text is not None and _VARIABLE.search(text):
            yield path, text


def read_old_variables(paths: Paths, base: Path) -> OldVariables:
    """Read the old files. If ctdb.conf sets anything, they have no effect, and the result is empty.

    base: The value of $CTDB_BASE in the files. Raises ConfigError.
    """
    found = OldVariables()
    if _is_used(paths.conf):
        return found
    for path, text in old_files(paths):
        found.files += (str(path),)
        found.left_out += (
            f"{path}:{line}: '{words}' is ignored: {why}"
            for line, words, why in unread_options(text, str(base))
        )
        for line, name, value in parse_plain_options(text, str(base)):
            try:
                _take(found, name, value, Context(paths.etc, found.left_out.append))
            except Invalid as error:
                found.left_out.append(f"{path}:{line}: {name}='{value}' is ignored: {error}")
    # Files of the configuration directory are in its copy, if this is one.
    found.nodes, found.public_addresses = (
        str(paths.etc / Path(name).relative_to(base)) if Path(name).is_relative_to(base) else name
        for name in (found.nodes, found.public_addresses)
    )
    if Path(paths.nodes).exists():
        if _differs(found.nodes, Path(paths.nodes)):
            found.left_out.append(
                f"CTDB_NODES='{found.nodes}' is ignored: copy that file to '{paths.nodes}' first"
            )
        found.nodes = ""
    if found.public_addresses and (
        not paths.public_addresses.exists() or _differs(found.public_addresses, paths.public_addresses)
    ):
        found.left_out.append(
            f"CTDB_PUBLIC_ADDRESSES='{found.public_addresses}' is ignored: copy that file to "
            f"'{paths.public_addresses}' first"
        )
    return found


def unread_warnings(paths: Paths) -> Iterator[str]:
    """Warnings about old files without an effect, if ctdb.conf is empty. Raises ConfigError."""
    if _is_used(paths.conf):
        return
    try:
        for path, _text in old_files(paths):
            yield (
                f"'{path}' is from before Samba 4.9 and is ignored, as in newer ctdbd; "
                "'ctdbctl config import' imports its values"
            )
    except ConfigError as error:
        yield f"{error}; the daemon does not need this file"


def _differs(named: str, usual: Path) -> bool:
    """True if an old variable names a file in an unusual place, with another text than the usual file."""
    if not named or Path(named) == Path("/etc/ctdb", usual.name):
        return False
    return read_text(Path(named)) not in (None, read_text(usual))


def _is_used(conf: Path) -> bool:
    """True if ctdb.conf sets anything. Packages install one with comments only."""
    return any(isinstance(item, Option) for item in parse_items(read_text(conf) or ""))


def _take(found: OldVariables, name: str, value: str, context: Context) -> None:
    """Store one variable under its current name. Raises InvalidValue."""
    if name in SETTINGS:
        _set(found, SETTINGS[name], value, context)
    elif name.startswith("CTDB_SET_"):
        tunable = name.removeprefix("CTDB_SET_")
        if tunable.lower() in TUNABLES:
            _set(found, TUNABLES[tunable.lower()], value, context)
            return
        read = read_tunable(tunable, value)
        if isinstance(read, str):
            raise Invalid(read)
        found.tunables[read[0]] = read[1]
    elif name == "CTDB_NODES":
        found.nodes = value
    elif name == "CTDB_PUBLIC_ADDRESSES":
        found.public_addresses = value
    elif name == "CTDB_MANAGED_SERVICES":
        found.scripts += [_script(word) for word in value.split()]
    elif name.startswith("CTDB_MANAGES_"):
        if value.lower() == "yes":
            found.scripts.append(_script(name.removeprefix("CTDB_MANAGES_").lower()))
    elif name in GONE | LIMITS:
        raise Invalid(advice(name))
    elif name.startswith("CTDB_"):
        found.options[name] = value


def _set(found: OldVariables, today: Today, value: str, context: Context) -> None:
    if today.only and value.lower() != today.only:
        return  # The old value means the same as today's default.
    spec = _SPECS[today.section, today.option]
    found.settings[spec.field] = spec.read(today.value or value, context)


def _script(service: str) -> str:
    if service not in SCRIPTS:
        raise Invalid(f"there is no event script for the service '{service}'")
    return SCRIPTS[service]

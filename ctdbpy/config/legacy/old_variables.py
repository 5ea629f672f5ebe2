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

from ctdbpy.config.legacy.script_options import parse_plain_options, skipped_options
from ctdbpy.config.legacy.tunables_file import parse_tunable
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.parsing.inifile import Option, parse_items
from ctdbpy.config.parsing.notes import Ignored
from ctdbpy.config.parsing.values import InvalidValue, ParseContext, Value
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.old_names import (
    LIMITS,
    REMOVED_VARIABLES,
    SCRIPTS,
    SETTINGS,
    TUNABLES,
    Replacement,
    migration_hint,
)
from ctdbpy.config.schema.settings import Settings
from ctdbpy.config.schema.table import SETTINGS as SPECS
from ctdbpy.errors import ConfigError
from ctdbpy.wire.tunables import Tunables

_SPECS: Final = {(spec.section, spec.option): spec for spec in SPECS}
_VARIABLE: Final = re.compile(r"^[^#\n]*\bCTDB_\w+[ \t]*=", re.MULTILINE)


@dataclass(slots=True)
class OldVariables:
    """The values of the old files under their current names. `skipped` explains which ones are ignored."""

    files: tuple[str, ...] = ()
    settings: dict[str, Value] = field(default_factory=dict)
    tunables: dict[str, int] = field(default_factory=dict)
    options: dict[str, str] = field(default_factory=dict)
    #: Path of the nodes file if it is not the default one.
    nodes: str = ""
    public_addresses: str = ""
    scripts: list[str] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)

    def merge_into(self, settings: Settings, tunables: Tunables) -> tuple[Settings, Tunables]:
        """Add the old values to the current ones, unless those were changed from their defaults."""
        default, default_tunables = Settings(), Tunables()
        new = {
            name: value
            for name, value in self.settings.items()
            if getattr(settings, name) == getattr(default, name)
        }
        for name, number in self.tunables.items():
            if tunables.get(name) == default_tunables.get(name):
                tunables = tunables.replaced(name, number)
        return replace(settings, **new), tunables  # type: ignore[arg-type]


def old_files(paths: Paths) -> Iterator[tuple[Path, str]]:
    """The old files that set at least one variable, with their texts. Raises ConfigError."""
    candidates = [paths.etc / "ctdbd.conf"]
    if paths.etc == Path("/etc/ctdb"):
        candidates += [Path("/etc/sysconfig/ctdb"), Path("/etc/default/ctdb")]
    else:
        candidates += [paths.etc / "sysconfig" / "ctdb", paths.etc / "default" / "ctdb"]
    for path in candidates:
        text = read_text(path)
        if text is not None and _VARIABLE.search(text):
            yield path, text


def read_old_variables(paths: Paths, base: Path) -> OldVariables:
    """Read the old files. If ctdb.conf sets anything, they have no effect, and the result is empty.

    base: The value of $CTDB_BASE in the files. Raises ConfigError.
    """
    variables = OldVariables()
    if _has_options(paths.conf):
        return variables
    for path, text in old_files(paths):
        variables.files += (str(path),)
        variables.skipped += (
            f"{path}:{line}: '{words}' is ignored: {why}"
            for line, words, why in skipped_options(text, str(base))
        )
        for line, name, value in parse_plain_options(text, str(base)):
            try:
                _import_variable(variables, name, value, ParseContext(paths.etc, variables.skipped.append))
            except InvalidValue as error:
                variables.skipped.append(f"{path}:{line}: {name}='{value}' is ignored: {error}")
    # Files of the configuration directory are in its copy, if this is one.
    variables.nodes, variables.public_addresses = (
        str(paths.etc / Path(name).relative_to(base)) if Path(name).is_relative_to(base) else name
        for name in (variables.nodes, variables.public_addresses)
    )
    if Path(paths.nodes).exists():
        if _differs(variables.nodes, Path(paths.nodes)):
            variables.skipped.append(
                f"CTDB_NODES='{variables.nodes}' is ignored: copy that file to '{paths.nodes}' first"
            )
        variables.nodes = ""
    if variables.public_addresses and (
        not paths.public_addresses.exists() or _differs(variables.public_addresses, paths.public_addresses)
    ):
        variables.skipped.append(
            f"CTDB_PUBLIC_ADDRESSES='{variables.public_addresses}' is ignored: copy that file to "
            f"'{paths.public_addresses}' first"
        )
    return variables


def old_file_warnings(paths: Paths) -> Iterator[str]:
    """Warnings about old files without an effect, if ctdb.conf is empty. Raises ConfigError."""
    if _has_options(paths.conf):
        return
    try:
        for path, _text in old_files(paths):
            yield (
                Ignored(
                    f"'{path}' is from before Samba 4.9 and is ignored, as in newer ctdbd; "
                    "'ctdbctl config import' imports its values"
                )
            )
    except ConfigError as error:
        yield f"{error}; the daemon does not need this file"


def _differs(configured: str, default_path: Path) -> bool:
    """True if an old variable names a file in an unusual place, with another text than the usual file."""
    if not configured or Path(configured) == Path("/etc/ctdb", default_path.name):
        return False
    return read_text(Path(configured)) not in (None, read_text(default_path))


def _has_options(conf: Path) -> bool:
    """True if ctdb.conf sets anything. Packages install one with comments only."""
    return any(isinstance(item, Option) for item in parse_items(read_text(conf) or ""))


def _import_variable(variables: OldVariables, name: str, value: str, context: ParseContext) -> None:
    """Store one variable under its current name. Raises InvalidValue."""
    if name in SETTINGS:
        _import_setting(variables, SETTINGS[name], value, context)
    elif name.startswith("CTDB_SET_"):
        tunable = name.removeprefix("CTDB_SET_")
        if tunable.lower() in TUNABLES:
            _import_setting(variables, TUNABLES[tunable.lower()], value, context)
            return
        parsed = parse_tunable(tunable, value)
        if isinstance(parsed, str):
            raise InvalidValue(parsed)
        variables.tunables[parsed[0]] = parsed[1]
    elif name == "CTDB_NODES":
        variables.nodes = value
    elif name == "CTDB_PUBLIC_ADDRESSES":
        variables.public_addresses = value
    elif name == "CTDB_MANAGED_SERVICES":
        variables.scripts += [_script_for(word) for word in value.split()]
    elif name.startswith("CTDB_MANAGES_"):
        if value.lower() == "yes":
            variables.scripts.append(_script_for(name.removeprefix("CTDB_MANAGES_").lower()))
    elif name in REMOVED_VARIABLES | LIMITS:
        raise InvalidValue(migration_hint(name))
    elif name.startswith("CTDB_"):
        variables.options[name] = value


def _import_setting(
    variables: OldVariables, replacement: Replacement, value: str, context: ParseContext
) -> None:
    if replacement.old_value and value.lower() != replacement.old_value:
        return  # The old value means the same as today's default.
    spec = _SPECS[replacement.section, replacement.option]
    variables.settings[spec.field] = spec.read(replacement.value or value, context)


def _script_for(service: str) -> str:
    if service not in SCRIPTS:
        raise InvalidValue(f"there is no event script for the service '{service}'")
    return SCRIPTS[service]

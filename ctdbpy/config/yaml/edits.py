# SPDX-License-Identifier: GPL-3.0-or-later
"""Sets a value in the text of a cluster file by its name: a setting, a tunable or an option of scripts."""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from typing import Any, Final

from ctdbpy.config.schema.cluster_file import EVERY_SCRIPT, ClusterFile
from ctdbpy.config.schema.script_variables import VARIABLES, why_invalid
from ctdbpy.config.schema.table import SETTINGS
from ctdbpy.config.yaml.reader import MISPLACED_SETTINGS, TOP_LEVEL_SETTINGS, read_cluster
from ctdbpy.config.yaml.text_edits import Keys, load_as_strings, with_value
from ctdbpy.errors import ConfigError
from ctdbpy.wire.tunables import OWN_TUNABLES, TUNABLES

#: Each name that can be set, and the headings above it.
HEADINGS: Final[Mapping[str, tuple[str, ...]]] = {
    **{row.option: ("settings", row.section) for row in SETTINGS if row.option not in MISPLACED_SETTINGS},
    **dict.fromkeys(TOP_LEVEL_SETTINGS, ()),
    **{spec.name: ("tunables",) for spec in (*TUNABLES, *OWN_TUNABLES) if not spec.obsolete},
    **dict.fromkeys(VARIABLES, ("services",)),
}


def with_setting(
    text: str, source: str, name: str, value: str, *, node: int | None = None, script: str | None = None
) -> str:
    """The text of the cluster file with this value. Raises ConfigError.

    node: Set it for this node alone. script: `name` is an option of this event script, and may be any name.
    """
    file = read_cluster(text, source)
    name = name if script else resolve_name(name)
    headings = ("services",) if script else HEADINGS[name]
    keys: Keys = (*headings, name)
    if node is not None:
        if headings in ((), ("services",)):
            raise ConfigError(f"cannot set '{name}' for one node: it is the same on all; leave out --node")
        if (found := file.node(node)) is None:
            raise ConfigError(f"cannot set '{name}' for node {node}: '{source}' has no such node")
        keys = ("nodes", file.nodes.index(found), *keys)
    elif headings == ("services",):
        if problem := why_invalid(name, value):
            raise ConfigError(f"cannot set '{name}' to '{value}': {problem}")
        keys = ("services", script.removesuffix(".script") if script else _script_with(name, file), name)
    return with_value(text, _as_written(keys, load_as_strings(text)), value, source)


def resolve_name(requested: str) -> str:
    """The key of HEADINGS for a name in any spelling. Raises ConfigError."""
    names = {_normalize(name): name for name in HEADINGS}
    if _normalize(requested) in names:
        return names[_normalize(requested)]
    similar = difflib.get_close_matches(_normalize(requested), names, n=1)
    hint = f"did you mean '{names[similar[0]]}'?" if similar else "ctdbpy.conf(5) lists the names"
    if requested.isupper():
        hint = f"give --script if a script of your own reads it; else, {hint}"
    raise ConfigError(
        f"cannot set '{requested}': "
        f"{MISPLACED_SETTINGS.get(_normalize(requested)) or f'it is not known; {hint}'}"
    )


def _normalize(name: str) -> str:
    """With this form, `log-level` needs no quotes in a shell."""
    return name.lower().replace("-", " ").replace("_", " ")


def _script_with(name: str, file: ClusterFile) -> str:
    """The script that has this option already: its own value would hide one for all scripts."""
    scripts = [each.script for each in file.services if each.name == name]
    if len(scripts) > 1:
        raise ConfigError(f"cannot set '{name}': it is set for {' and '.join(scripts)}; choose with --script")
    return scripts[0] if scripts else EVERY_SCRIPT


def _as_written(keys: Keys, data: Any, heading: str | int = "") -> Keys:
    """The keys as the file spells them: tunables in any case, scripts with or without their suffix."""
    if not keys or isinstance(data, str):
        return keys
    key, *rest = keys
    if heading == "tunables":
        key = next((each for each in data if each.lower() == str(key).lower()), key)
    elif heading == "services" and f"{key}.script" in data:
        key = f"{key}.script"
    return (key, *_as_written(rest, data[key] if isinstance(key, int) else data.get(key, ""), key))

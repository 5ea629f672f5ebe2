# SPDX-License-Identifier: GPL-3.0-or-later
"""Sets or removes a setting, a tunable or an option of scripts in the text of a cluster file, by its name."""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from typing import Any, Final

from ctdbpy.config.schema.cluster_file import EVERY_SCRIPT, ClusterFile
from ctdbpy.config.schema.script_variables import VARIABLES, why_invalid
from ctdbpy.config.schema.table import SETTINGS
from ctdbpy.config.yaml.reader import MISPLACED_SETTINGS, TOP_LEVEL_SETTINGS, read_cluster
from ctdbpy.config.yaml.text_edits import Keys, has_value, load_as_strings, with_value, without_value
from ctdbpy.errors import ConfigError
from ctdbpy.wire.tunables import OWN_TUNABLES, TUNABLES, find_tunable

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
    keys = _place(file, "set", name, headings, node, script)
    if headings == ("services",) and (problem := why_invalid(name, value)):
        raise ConfigError(f"cannot set '{name}' to '{value}': {problem}")
    return with_value(text, _as_written(keys, load_as_strings(text)), value, source)


def without_setting(
    text: str, source: str, name: str, *, node: int | None = None, script: str | None = None
) -> tuple[str, list[str]]:
    """The text of the cluster file without this value. The arguments are those of `with_setting`.

    Also returns notes: that the file had no such value, and where else it has one. Raises ConfigError.
    """
    file = read_cluster(text, source)
    # The file may have names that cannot be set: options of the administrator's scripts, obsolete tunables.
    if script or any(each.name == name for each in file.services):
        headings: tuple[str, ...] = ("services",)
    elif tunable := find_tunable(name):
        name, headings = tunable.name, ("tunables",)
    else:
        name = resolve_name(name, "unset")
        headings = HEADINGS[name]
    data = load_as_strings(text)
    keys = _as_written(_place(file, "unset", name, headings, node, script), data)

    notes = []
    if not has_value(data, keys):
        notes.append(f"'{source}' has no such value to remove")
    for title, other in _all_places(file, name, headings).items():
        written = _as_written(other, data)
        if written != keys and has_value(data, written):
            notes.append(f"'{name}' stays set for {title}")
    return without_value(text, keys, source), notes


def resolve_name(requested: str, verb: str = "set") -> str:
    """The key of HEADINGS for a name in any spelling. Raises ConfigError, which has the verb."""
    names = {_normalize(name): name for name in HEADINGS}
    if _normalize(requested) in names:
        return names[_normalize(requested)]
    similar = difflib.get_close_matches(_normalize(requested), names, n=1)
    hint = f"did you mean '{names[similar[0]]}'?" if similar else "ctdbpy.conf(5) lists the names"
    if requested.isupper():
        hint = f"give --script if a script of your own reads it; else, {hint}"
    raise ConfigError(
        f"cannot {verb} '{requested}': "
        f"{MISPLACED_SETTINGS.get(_normalize(requested)) or f'it is not known; {hint}'}"
    )


def _normalize(name: str) -> str:
    """With this form, `log-level` needs no quotes in a shell."""
    return name.lower().replace("-", " ").replace("_", " ")


def _place(
    file: ClusterFile, verb: str, name: str, headings: tuple[str, ...], node: int | None, script: str | None
) -> Keys:
    """Where the value of this node, this script, or the whole cluster belongs. Raises ConfigError."""
    if node is not None:
        if headings in ((), ("services",)):
            raise ConfigError(f"cannot {verb} '{name}' for one node: it is the same on all; leave out --node")
        if (found := file.node(node)) is None:
            raise ConfigError(f"cannot {verb} '{name}' for node {node}: '{file.source}' has no such node")
        return ("nodes", file.nodes.index(found), *headings, name)
    if headings == ("services",):
        return (
            "services",
            script.removesuffix(".script") if script else _script_with(name, file, verb),
            name,
        )
    return _cluster_wide_place(file, name, headings)


def _cluster_wide_place(file: ClusterFile, name: str, headings: tuple[str, ...]) -> Keys:
    """A value below `optional` stays there, so that older releases go on reading the file."""
    return ("optional", *headings, name) if name in file.optional else (*headings, name)


def _all_places(file: ClusterFile, name: str, headings: tuple[str, ...]) -> dict[str, Keys]:
    """Where the file can have a value of this name, by words that also say how to choose that place."""
    if headings == ("services",):
        return {f"--script {each.script}": ("services", each.script, name) for each in file.services}
    places: dict[str, Keys] = {"the whole cluster": _cluster_wide_place(file, name, headings)}
    for index, each in enumerate(file.nodes):
        places[f"--node {each.number}"] = ("nodes", index, *headings, name)
    return places


def _script_with(name: str, file: ClusterFile, verb: str) -> str:
    """The script that has this option already: its own value would hide one for all scripts."""
    scripts = [each.script for each in file.services if each.name == name]
    if len(scripts) > 1:
        raise ConfigError(
            f"cannot {verb} '{name}': it is set for {' and '.join(scripts)}; choose with --script"
        )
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

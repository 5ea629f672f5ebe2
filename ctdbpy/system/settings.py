# SPDX-License-Identifier: GPL-3.0-or-later
"""Node actions that set or remove one value in the files which Pacemaker's resource agent leaves alone.

The agent rewrites ctdb.conf and script.options at each start. So settings go to ctdbpy.conf, and tunables
to ctdb.tunables.
"""

from __future__ import annotations

import os
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, TypedDict

from ctdbpy.config import facts
from ctdbpy.config.configuration import load_files
from ctdbpy.config.legacy.tunables_file import normalize_tunable, parse_tunable
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.parsing.inifile import with_option, without_option
from ctdbpy.config.parsing.values import InvalidValue
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.table import SETTINGS
from ctdbpy.config.validation.plausibility import configuration_errors
from ctdbpy.config.validation.privileged_changes import needs_administrator
from ctdbpy.config.yaml.edits import HEADINGS
from ctdbpy.errors import ConfigError
from ctdbpy.host.files.atomic import replace_file, rewrite_file
from ctdbpy.runtime.node import Node
from ctdbpy.wire.tunables import Tunables

#: The settings that the agent writes, and its parameter for each.
_AGENT_PARAMETERS: Final = {
    "location": "ctdb_logfile",
    "log level": "ctdb_debuglevel",
    "cluster lock": "ctdb_recovery_lock",
    "volatile database directory": "ctdb_dbdir",
    "persistent database directory": "ctdb_dbdir",
    "state database directory": "ctdb_dbdir",
    "start as disabled": "ctdb_start_as_disabled",
}
_MODE: Final = 0o644


class Change(TypedDict):
    """A fact of `config.facts`, and its values by the files before and after."""

    fact: str
    before: str
    after: str


@dataclass(frozen=True, slots=True)
class Edit:
    """The new text of a file, which the daemon would accept."""

    file: Path
    text: str
    change: Change


def set_value(node: Node, *, name: str, value: str, dry_run: bool) -> Change:
    """Set a setting or a tunable."""
    return _finish(plan_edit(Paths.from_environment(node.environ), name, value), dry_run=dry_run)


def set_unprivileged_value(node: Node, *, name: str, value: str, dry_run: bool) -> Change:
    """The same over a plain link, with the limits that `config apply` has there."""
    return _finish(_plan_unprivileged(Paths.from_environment(node.environ), name, value), dry_run=dry_run)


def unset_value(node: Node, *, name: str, dry_run: bool) -> Change:
    """Remove a setting or a tunable."""
    return _finish(plan_edit(Paths.from_environment(node.environ), name, None), dry_run=dry_run)


def unset_unprivileged_value(node: Node, *, name: str, dry_run: bool) -> Change:
    """The same over a plain link, with the limits that `config apply` has there."""
    return _finish(_plan_unprivileged(Paths.from_environment(node.environ), name, None), dry_run=dry_run)


def verb_for(value: str | None) -> str:
    """The command that gives a name this value, for messages."""
    return "unset" if value is None else "set"


def plan_edit(paths: Paths, name: str, value: str | None) -> Edit:
    """Check a value for a key of HEADINGS, or with None its removal. Changes nothing. Raises ConfigError."""
    cannot = f"cannot {verb_for(value)} '{name}'"
    if os.path.lexists(paths.cluster):
        raise ConfigError(f"{cannot}: this node uses '{paths.cluster}', and others do not")
    if value is not None and (not value.isprintable() or value.rstrip().endswith("\\")):
        raise ConfigError(f"{cannot} to {value!r}: the value has to be one line")
    try:
        file, section, fact = _locate(paths, name)
        written = None if value is None else _normalize(name, value)
    except InvalidValue as error:
        what = "" if value is None else f" to '{value}'"
        raise ConfigError(f"{cannot}{what}: {error}") from None
    old_text = read_text(file) or ""
    if written is None:
        text = without_option(old_text, section, name)
    else:
        text = with_option(old_text, section, name, written)
    after = _facts_with(paths, file, text, is_strict=True)[fact]
    if section is None and after != (written or str(Tunables().get(name))):
        raise ConfigError(f"{cannot}: a file in '{paths.tunables_directory}' overrides it; edit that")
    try:
        before = _facts_with(paths, file, old_text, is_strict=False)[fact]
    except ConfigError:
        before = "invalid"
    return Edit(file, text, Change(fact=fact, before=before, after=after))


def _plan_unprivileged(paths: Paths, name: str, value: str | None) -> Edit:
    refusal = ConfigError(
        f"cannot {verb_for(value)} '{name}' over a link without TLS: "
        "run the command on that node, with its --node"
    )
    if os.path.lexists(paths.cluster_key):
        raise refusal
    edit = plan_edit(paths, name, value)
    fact = edit.change["fact"]
    if needs_administrator({fact: edit.change["before"]}, {fact: edit.change["after"]}):
        raise refusal
    return edit


def _locate(paths: Paths, name: str) -> tuple[Path, str | None, str]:
    """The file, section and fact of a name. Raises InvalidValue."""
    if parameter := _AGENT_PARAMETERS.get(name):
        raise InvalidValue(f"Pacemaker sets it; change the parameter {parameter} of the resource")
    if HEADINGS.get(name) == ("tunables",):
        return paths.tunables, None, facts.TUNABLE + name
    for row in SETTINGS:
        if row.option == name and name in HEADINGS:
            return paths.own_conf, row.section, f"[{row.section}] {name}"
    raise InvalidValue(
        f"the resource agent rewrites script.options; its place is '{paths.event_scripts}/SCRIPT.options' "
        "on each node"
    )


def _normalize(name: str, value: str) -> str:
    """The value of a setting or a tunable, as its file needs it. Raises InvalidValue."""
    for row in SETTINGS:
        if row.option == name:
            return row.normalize(value)
    parsed = parse_tunable(name, normalize_tunable(name, value))
    if isinstance(parsed, str):
        raise InvalidValue(parsed)
    return str(parsed[1])


def _facts_with(paths: Paths, file: Path, text: str, *, is_strict: bool) -> dict[str, str]:
    """Load the node's files as the daemon would, with this text in place of one. Raises ConfigError."""
    with tempfile.TemporaryDirectory(prefix="ctdbpy-set-") as directory:
        for each in paths.etc.iterdir():
            if each != file:
                Path(directory, each.name).symlink_to(each)
        Path(directory, file.name).write_text(text, encoding="utf-8")
        try:
            loaded = load_files(replace(paths, etc=Path(directory)))
            if is_strict and (errors := configuration_errors(loaded)):
                raise ConfigError("\n".join(errors))
        except ConfigError as error:
            raise ConfigError(str(error).replace(directory, str(paths.etc))) from None
    return {name: each.replace(directory, str(paths.etc)) for name, each in facts.facts_of(loaded).items()}


def _finish(edit: Edit, *, dry_run: bool) -> Change:
    # The file may be a link to one that all nodes share.
    file, data = edit.file.resolve(), edit.text.encode()
    if dry_run:
        return edit.change
    if file.exists():
        rewrite_file(file, data)
    elif data:
        replace_file(file, data, _MODE)
    return edit.change

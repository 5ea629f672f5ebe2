# SPDX-License-Identifier: GPL-3.0-or-later
"""Node actions that set one value in the files which Pacemaker's resource agent leaves alone.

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
from ctdbpy.config.parsing.inifile import with_option
from ctdbpy.config.parsing.values import InvalidValue
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.table import SETTINGS
from ctdbpy.config.validation.plausibility import configuration_errors
from ctdbpy.config.validation.privileged_changes import needs_administrator
from ctdbpy.config.yaml.edits import HEADINGS
from ctdbpy.errors import ConfigError
from ctdbpy.host.files.atomic import replace_file, rewrite_file
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent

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


@action("settings.set", script="00.ctdb")
def set_value(event: ScriptEvent, *, name: str, value: str, dry_run: bool) -> Change:
    """Set a setting or a tunable."""
    return _finish(plan_edit(Paths.from_environment(event.environ), name, value), dry_run=dry_run)


@action("settings.set-unprivileged", script="00.ctdb", needs_trust=False)
def set_unprivileged_value(event: ScriptEvent, *, name: str, value: str, dry_run: bool) -> Change:
    """The same over a plain link, with the limits that `config apply` has there."""
    paths = Paths.from_environment(event.environ)
    refusal = ConfigError(
        f"cannot set '{name}' over a link without TLS: run the command on that node, with its --node"
    )
    if os.path.lexists(paths.cluster_key):
        raise refusal
    edit = plan_edit(paths, name, value)
    fact = edit.change["fact"]
    if needs_administrator({fact: edit.change["before"]}, {fact: edit.change["after"]}):
        raise refusal
    return _finish(edit, dry_run=dry_run)


def plan_edit(paths: Paths, name: str, value: str) -> Edit:
    """Check a value for a key of HEADINGS. Changes nothing. Raises ConfigError."""
    if os.path.lexists(paths.cluster):
        raise ConfigError(f"cannot set '{name}': this node uses '{paths.cluster}', and others do not")
    if not value.isprintable() or value.rstrip().endswith("\\"):
        raise ConfigError(f"cannot set '{name}' to {value!r}: the value has to be one line")
    try:
        file, section, fact, written = _locate(paths, name, value)
    except InvalidValue as error:
        raise ConfigError(f"cannot set '{name}' to '{value}': {error}") from None
    old_text = read_text(file) or ""
    text = with_option(old_text, section, name, written)
    after = _facts_with(paths, file, text, is_strict=True)[fact]
    if section is None and after != written:
        raise ConfigError(
            f"cannot set '{name}': a file in '{paths.tunables_directory}' overrides it; edit that"
        )
    try:
        before = _facts_with(paths, file, old_text, is_strict=False)[fact]
    except ConfigError:
        before = "invalid"
    return Edit(file, text, Change(fact=fact, before=before, after=after))


def _locate(paths: Paths, name: str, value: str) -> tuple[Path, str | None, str, str]:
    """The file, section and fact of a name, and the value as that file needs it. Raises InvalidValue."""
    if parameter := _AGENT_PARAMETERS.get(name):
        raise InvalidValue(f"Pacemaker sets it; change the parameter {parameter} of the resource")
    if HEADINGS.get(name) == ("tunables",):
        parsed = parse_tunable(name, normalize_tunable(name, value))
        if isinstance(parsed, str):
            raise InvalidValue(parsed)
        return paths.tunables, None, facts.TUNABLE + name, str(parsed[1])
    for row in SETTINGS:
        if row.option == name and name in HEADINGS:
            return paths.own_conf, row.section, f"[{row.section}] {name}", row.normalize(value)
    raise InvalidValue(
        f"the resource agent rewrites script.options; write it into '{paths.event_scripts}/SCRIPT.options' "
        "on each node"
    )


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
    else:
        replace_file(file, data, _MODE)
    return edit.change

# SPDX-License-Identifier: GPL-3.0-or-later
"""The settings with which the daemon starts, and how to read them from ctdb.conf."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.parsing.inifile import MalformedLine, Option, Section, parse_items
from ctdbpy.config.parsing.loglevels import LOG_LEVELS
from ctdbpy.config.parsing.notes import Ignored
from ctdbpy.config.parsing.values import InvalidValue, ParseContext, QuorumSetting, Value, did_you_mean
from ctdbpy.config.schema.cluster_lock import read_lock
from ctdbpy.config.schema.old_names import migration_hint
from ctdbpy.config.schema.table import SETTINGS, SettingSpec
from ctdbpy.errors import ConfigError
from ctdbpy.wire.link_security import LinkSecurity

#: Lies beside ctdb.conf, has its format, and overrides it. Only ctdbpy reads this file.
OWN_CONF: Final = "ctdbpy.conf"
#: Pacemaker's resource agent `ocf:heartbeat:CTDB` writes ctdb.conf at each start, and begins it with this.
_AGENT_MARK: Final = "# CTDB-RA: Auto-generated"


@dataclass(frozen=True, slots=True)
class Settings:
    """All settings of ctdb.conf. For a directory that is None, `Paths` has the default."""

    log_location: str = "file:/var/log/ctdb/log.ctdb"
    log_level: int = LOG_LEVELS["NOTICE"]
    log_format: str = "text"
    cluster_lock: str | None = None
    recovery_lock: str | None = None
    lock_timeout_s: int = 120
    leader_capability: bool = True
    leader_timeout_s: int = 5
    node_address: str | None = None
    second_address: str | None = None
    transport: str = "tcp"
    nodes_list: str | None = None
    quorum: QuorumSetting = QuorumSetting.AUTO
    arbiter: str | None = None
    fence_command: str | None = None
    fence_timeout_s: int = 20
    storage_driver: str | None = None
    fences_by_eviction: bool = False
    remount: bool = True
    watchdog: str | None = None
    watchdog_timeout_s: int = 10
    disk_heartbeat: str | None = None
    disk_threshold: int = 31
    port: int | None = None
    privileged_ports_only: bool = False
    link_security: LinkSecurity = LinkSecurity.ALLOW
    volatile_directory: Path | None = None
    persistent_directory: Path | None = None
    state_directory: Path | None = None
    lock_debug_script: Path | None = None
    tdb_mutexes: bool = True
    event_debug_script: Path | None = None
    failover_disabled: bool = False
    puts_addresses: bool = True
    scripts_first: bool | None = None
    shutdown_failover_timeout_s: int = 10
    shutdown_extra_timeout_s: int = 0
    realtime_scheduling: bool = True
    lmaster_capability: bool = True
    start_as_stopped: bool = False
    start_as_disabled: bool = False
    script_log_level: int = LOG_LEVELS["ERROR"]

    @property
    def lock(self) -> str | None:
        """The cluster lock: a file, or `!` and a command. Uses the old setting if the new one is not set."""
        return (self.cluster_lock if self.cluster_lock is not None else self.recovery_lock) or None

    @property
    def may_fall_back_to_lock(self) -> bool:
        """True if there is a cluster lock, and no setting asks for a majority."""
        needs_majority = self.arbiter is not None or self.watchdog is not None
        return self.quorum is QuorumSetting.AUTO and self.lock is not None and not needs_majority

    def quorum_problem(self) -> str:
        """Why the setting `quorum` contradicts the others, "" if it does not."""
        if self.quorum is QuorumSetting.LOCK and self.lock is None:
            return "'lock' needs a lock; set 'cluster lock' too"
        if self.arbiter and self.quorum in (QuorumSetting.LOCK, QuorumSetting.NONE):
            return f"'{self.quorum.value}' would not use the arbiter; remove one of the two settings"
        return ""

    def quorum_for(self, nodes: int, remote: int = 0) -> QuorumSetting:
        """The quorum for this number of nodes. AUTO: majority from three votes up, else the lock if set.

        remote: How many of them are at remote sites. They do not count, and never go without a quorum.
        """
        if self.quorum is not QuorumSetting.AUTO:
            return self.quorum
        if nodes - remote + (self.arbiter is not None) >= 3 or (remote and self.lock is None):
            return QuorumSetting.MAJORITY
        return QuorumSetting.LOCK if self.lock is not None else QuorumSetting.NONE


_SECTIONS = {spec.section for spec in SETTINGS}
#: A '#' after a value. It belongs to the value, as in upstream's daemon.
_COMMENT = re.compile(r"\s#")
_BY_NAME = {(spec.section, spec.option): spec for spec in SETTINGS}


def load_ctdb_conf(path: Path) -> tuple[Settings, tuple[str, ...]]:
    """Read ctdb.conf and OWN_CONF. Missing files give the defaults. Returns the settings, and warnings.

    As in upstream's daemon, unknown sections and options only cause warnings. Scripts have to be in the
    file's own directory. Raises ConfigError that lists all invalid lines.
    """
    settings, warnings, errors = load_settings_leniently(path)
    if errors:
        raise ConfigError(errors)
    return settings, warnings


def load_settings_leniently(path: Path) -> tuple[Settings, tuple[str, ...], str]:
    """The settings of the valid lines, the warnings, and an error text for the invalid lines or "".

    Raises ConfigError if a file cannot be read.
    """
    texts = _read_files(path)
    if not texts:
        return Settings(), (f"'{path}' does not exist; every setting has its default",), ""
    problems: list[str] = []
    warnings: list[str] = []
    values: dict[str, Value] = {}
    is_agents = _has_agent_mark(texts.get(path))
    for where, spec, raw in _located_options(texts, problems, warnings):
        if raw == "":
            problems.append(f"{where}: the value is empty; give one or leave the line out")
            continue
        if _COMMENT.search(raw):
            warnings.append(f"{where}: '#' does not begin a comment after a value, so the value is '{raw}'")
        context = ParseContext(path.parent, lambda note, where=where: warnings.append(f"{where}: {note}"))  # type: ignore[misc]
        # The agent writes the old name, and no administrator can change that.
        read = read_lock if is_agents and spec.field == "recovery_lock" else spec.read
        try:
            values[spec.field] = read(raw, context)
        except InvalidValue as error:
            problems.append(f"{where}: '{raw}' is not valid: {error}")
    settings = replace(Settings(), **values)  # type: ignore[arg-type]
    if is_agents:
        settings = _with_agent_quorum(settings)
    if problem := settings.quorum_problem():
        problems.append(f"{option_location(path, 'cluster', 'quorum')}: {problem}")
    return settings, tuple(warnings), "cannot load the settings: " + "\n".join(problems) if problems else ""


def option_location(path: Path, section: str, option: str) -> str:
    """File, line, section and option for messages. If several lines set the option, the last one is valid."""
    locations = [
        where
        for where, spec, _raw in _located_options(_read_files(path), [], [])
        if (spec.section, spec.option) == (section, option)
    ]
    return locations[-1] if locations else f"{path}: [{section}] {option}"


def is_written_by_agent(path: Path) -> bool:
    """Whether Pacemaker's resource agent has written this ctdb.conf. False if it cannot be read."""
    try:
        return _has_agent_mark(read_text(path))
    except ConfigError:
        return False


def _has_agent_mark(text: str | None) -> bool:
    return text is not None and text.startswith(_AGENT_MARK)


def _with_agent_quorum(settings: Settings) -> Settings:
    """Pacemaker has a quorum of its own, and may stop all daemons but one. That one has to serve."""
    if settings.quorum is QuorumSetting.AUTO and settings.lock and not settings.arbiter:
        return replace(settings, quorum=QuorumSetting.LOCK)
    return settings


def _read_files(path: Path) -> dict[Path, str]:
    """The texts of ctdb.conf and OWN_CONF, as far as they exist."""
    files = (path, path.with_name(OWN_CONF))
    return {file: text for file in files if (text := read_text(file)) is not None}


def _located_options(
    texts: Mapping[Path, str], problems: list[str], warnings: list[str]
) -> Iterator[tuple[str, SettingSpec, str]]:
    """Yield (location for messages, row, value) of each known option in these files."""
    for path, text in texts.items():
        for line, spec, raw in _known_options(text, str(path), problems, warnings):
            yield f"{path}:{line}: [{spec.section}] {spec.option}", spec, raw


def _known_options(
    text: str, path: str, problems: list[str], warnings: list[str]
) -> Iterator[tuple[int, SettingSpec, str]]:
    """Yield (line, row, value) of each known option. Sections may be in any case, options may not."""
    section: str | None = None
    for item in parse_items(text):
        match item:
            case MalformedLine(line, bad, reason):
                problems.append(f"{path}:{line}: '{bad}': {reason}")
            case Section(line, name):
                section = name.lower() if name.lower() in _SECTIONS else None
                if section is None:
                    hint = did_you_mean(name, _SECTIONS)
                    warnings.append(Ignored(f"{path}:{line}: unknown section '[{name}]' is ignored{hint}"))
            case Option(line, name, None):
                warnings.append(Ignored(f"{path}:{line}: '{name}' is ignored: it has no '='"))
            case Option(line, name, str(raw)):
                if section is None:
                    reason = migration_hint(name) or "it is in no known section"
                    warnings.append(Ignored(f"{path}:{line}: '{name}' is ignored: {reason}"))
                elif (spec := _BY_NAME.get((section, name))) is not None:
                    yield line, spec, raw
                else:
                    options = {option for of, option in _BY_NAME if of == section}
                    hint = f"; {old}" if (old := migration_hint(name)) else did_you_mean(name, options)
                    warnings.append(
                        Ignored(f"{path}:{line}: unknown option '{name}' in [{section}] is ignored{hint}")
                    )
            case _:
                raise AssertionError(item)

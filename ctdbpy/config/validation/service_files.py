# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds errors in files of event scripts and services before an event runs."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from ctdbpy.config.configuration import Configuration
from ctdbpy.config.legacy.home_nodes import home_node_warnings
from ctdbpy.config.legacy.script_options import option_errors, option_files, parse_plain_options
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.parsing.values import did_you_mean
from ctdbpy.config.paths import ISCSI_FILE, Paths
from ctdbpy.config.schema.cluster_file import EVERY_SCRIPT, ClusterFile
from ctdbpy.config.schema.script_variables import why_invalid, why_unknown
from ctdbpy.config.services import iscsi_targets
from ctdbpy.config.services.lists import AUTO, read_members, read_routes
from ctdbpy.config.services.nfs_checks import list_check_files, read_check
from ctdbpy.errors import ConfigError, ProgramError, ServiceError
from ctdbpy.programs import run_program

_ETC: Final = "/etc/ctdb/"
_SHELL_TIMEOUT_S: Final = 10.0
_SYNTAX_ERROR: Final = re.compile(r"\S+: (?:line )?([0-9]+): (.*)")
_CURLY_QUOTES: Final = "\u2018\u2019\u201a\u201b\u201c\u201d\u201e\u201f\u00ab\u00bb"


class FileProblem(NamedTuple):
    """An error or a warning about a file."""

    text: str
    is_error: bool = True


class _Option(NamedTuple):
    """An option for one event script or for all. `where` is its file and line."""

    script: str
    name: str
    value: str
    where: str


def check_service_files(
    paths: Paths, cluster: ClusterFile | None, configuration: Configuration | None
) -> Iterator[FileProblem]:
    """Check the options and files of all services.

    cluster: The cluster file, None if upstream's files are used. configuration: None if it has errors;
    checks that need it are then left out.
    """
    options: list[_Option] = []
    if cluster is not None:
        options += (
            _Option(each.script, each.name, each.value, f"{cluster.source}:{each.line}")
            for each in cluster.services
        )
    for script, path in option_files(paths.etc):
        yield from _read_options(script, path, str(paths.etc), options)
    yield from _check_scripts(options, paths)
    scripts = _texts_of_scripts(paths.event_scripts)
    for option in options:
        yield from _check_option(option, scripts)
    file_options = _FileOptions({(each.script, each.name): each.value for each in options}, paths.etc)
    yield from _check_nfs(file_options.file("60.nfs", "CTDB_NFS_CHECKS_DIR") or paths.etc / "nfs-checks.d")
    yield from _check_lists(file_options, configuration)
    yield from _check_iscsi(file_options, configuration)
    if configuration is not None and cluster is None and configuration.home_nodes:
        nodes = {node.pnn for node in configuration.nodes if not node.deleted}
        addresses = {each.address for each in configuration.public_addresses}
        for line in home_node_warnings(paths.home_nodes, nodes, addresses):
            yield FileProblem(line, is_error=False)


# -- options ----------------------------------------------------------------------------------------


def _read_options(script: str, path: Path, base: str, options: list[_Option]) -> Iterator[FileProblem]:
    """Add the file's options to `options`. Yields an error for each line that the shell reads differently."""
    try:
        text = read_text(path, any_bytes=True)
    except ConfigError as error:
        yield from map(FileProblem, str(error).split("\n"))
        return
    if text is None:
        return
    yield from map(FileProblem, _syntax_errors(text, path))
    yield from (FileProblem(f"{path}:{line}: {problem}") for line, problem in option_errors(text, base))
    options += (
        _Option(script, name, value, f"{path}:{line}")
        for line, name, value in parse_plain_options(text, base)
    )


def _syntax_errors(text: str, path: Path) -> Iterator[str]:
    """Syntax errors according to `sh -n`, which runs nothing. Such a file makes every event script fail."""
    try:
        script = text.encode(errors="surrogateescape")
        result = run_program(["/bin/sh", "-n"], input=script, timeout_s=_SHELL_TIMEOUT_S)
    except ProgramError:
        return
    if result.status:
        message = (result.errors.splitlines() or ["it is not shell text"])[0]
        found = _SYNTAX_ERROR.fullmatch(message)
        line, reason = (found[1], found[2]) if found else ("1", message)
        yield f"{path}:{line}: the shell cannot read it, so no event script runs: {reason}"


def _check_scripts(options: Iterable[_Option], paths: Paths) -> Iterator[FileProblem]:
    """Warnings about options for event scripts that do not exist."""
    packaged = {path.stem for path in (paths.data / "events" / "legacy").glob("*.script")}
    if not packaged:
        return  # The package's scripts are not installed, so it is unknown which ones exist.
    known = packaged | {path.stem for path in paths.event_scripts.glob("*.script")} | {EVERY_SCRIPT}
    for script, where in {each.script: each.where for each in options}.items():
        if script not in known:
            hint = did_you_mean(script, known)
            yield FileProblem(f"{where}: there is no event script '{script}'{hint}", is_error=False)


def _check_option(option: _Option, scripts: str) -> Iterator[FileProblem]:
    where = f"{option.where}: {option.name}='{option.value}'"
    if option.value[:1] and option.value[0] in _CURLY_QUOTES:
        yield FileProblem(f'{where}: the quote {option.value[0]} is part of the value; write " instead')
    elif problem := why_invalid(option.name, option.value):
        yield FileProblem(f"{where} is not valid: {problem}")
    elif (problem := why_unknown(option.name)) and option.name not in scripts:
        yield FileProblem(f"{option.where}: '{option.name}' has no effect: {problem}", is_error=False)


def _texts_of_scripts(directory: Path) -> str:
    """The text of all enabled scripts. The administrator's own scripts may read options that ours do not."""
    texts = []
    for path in directory.glob("*.script"):
        try:
            texts.append(path.read_text(encoding="utf-8", errors="replace"))
        except OSError:
            continue
    return "\n".join(texts)


# -- files that options name ------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _FileOptions:
    """Options that name files."""

    values: Mapping[tuple[str, str], str]
    etc: Path

    def file(self, script: str, name: str) -> Path | None:
        """The file of this option, None if it is not set. In a copy of /etc/ctdb, the copied file."""
        value = self.values.get((script, name)) or self.values.get((EVERY_SCRIPT, name))
        if not value:
            return None
        copied = self.etc / value.removeprefix(_ETC)
        return copied if value.startswith(_ETC) and copied.exists() else Path(value)


def _check_lists(file_options: _FileOptions, configuration: Configuration | None) -> Iterator[FileProblem]:
    for script, name in (("11.natgw", "CTDB_NATGW_NODES"), ("91.lvs", "CTDB_LVS_NODES")):
        path = file_options.file(script, name)
        if path is None:
            continue
        try:
            members = read_members(path, name)
        except ServiceError as error:
            yield FileProblem(str(error))
            continue
        private = {node.address for node in configuration.nodes} if configuration else set()
        for member in members if private else ():
            if member.address not in private:
                yield FileProblem(f"{path}: '{member.address}' is not a node's private address")
    name = "CTDB_PER_IP_ROUTING_CONF"
    path = file_options.file("13.per_ip_routing", name)
    if path is not None and str(path) != AUTO:
        try:
            read_routes(path, name)
        except ServiceError as error:
            yield FileProblem(str(error))


def _check_nfs(directory: Path) -> Iterator[FileProblem]:
    files = list_check_files(directory)
    for path in files:
        try:
            read_check(path)
        except ConfigError as error:
            yield from map(FileProblem, str(error).split("\n"))
    for path in sorted(set(directory.glob("*.check")) - set(files)):
        yield FileProblem(f"'{path}' is not read: its name must be NN.SERVICE.check", is_error=False)


def _check_iscsi(file_options: _FileOptions, configuration: Configuration | None) -> Iterator[FileProblem]:
    configured = file_options.file("70.iscsi", "CTDB_ISCSI_TARGETS")
    path = configured or file_options.etc / ISCSI_FILE
    try:
        declaration = iscsi_targets.load(path)
    except ConfigError as error:
        yield from map(FileProblem, str(error).split("\n"))
        return
    if declaration is None:
        if configured is not None:
            yield FileProblem(f"cannot read CTDB_ISCSI_TARGETS='{path}': {os.strerror(2)}")
        return
    if configuration is None:
        return
    public = {each.address for each in configuration.public_addresses}
    if configuration.cluster is not None:
        public = {each.address for each in configuration.cluster.addresses}
    for target in declaration.targets:
        if target.address not in public:
            yield FileProblem(
                f"{path}: target '{target.name}' is at '{target.address}', which is none of the public "
                f"addresses in '{configuration.public_addresses_source}'",
                is_error=False,
            )

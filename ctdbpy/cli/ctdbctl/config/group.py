# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl config`: show, check, change, import and apply the configuration of the cluster."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Any

import click

from ctdbpy.admin.commands import configuration as commands
from ctdbpy.admin.configuration.rollback import ROLLBACK_AFTER_S, ROLLBACK_AFTER_S_MAX
from ctdbpy.cli.ctdbctl.config.apply import ApplyOptions, apply_file, apply_text, set_under_agent
from ctdbpy.cli.ctdbctl.framework.commands import NODE, group, yes_option
from ctdbpy.cli.ctdbctl.framework.remote import local_only_error, supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.config.configuration import load
from ctdbpy.config.facts import facts_of, format_facts
from ctdbpy.config.importer import export_file, import_nodes
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.settings import is_written_by_agent
from ctdbpy.config.validation.secrets import has_secrets
from ctdbpy.config.yaml.edits import HEADINGS, resolve_name, with_setting, without_setting
from ctdbpy.config.yaml.writer import cluster_data, format_cluster
from ctdbpy.diagnosis.checks.findings import Level
from ctdbpy.diagnosis.checks.host import check_host, paths_in_directory, read_cluster_text
from ctdbpy.diagnosis.configuration.check import check_configuration
from ctdbpy.errors import ClientError, ConfigError
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import ConfigurationOperation, ConfigurationRequest

_DIRECTORY = click.Path(exists=True, file_okay=False, path_type=Path)
_FILE = click.Path(path_type=Path)
_rollback_option = click.option(
    "--rollback-after",
    "rollback_after_s",
    type=click.IntRange(0, ROLLBACK_AFTER_S_MAX),
    default=ROLLBACK_AFTER_S,
    metavar="SECONDS",
    help=f"Roll back if the cluster does not serve within this time (default {ROLLBACK_AFTER_S}; 0: never).",
)

config = group(
    "Show, check, change, import and apply the configuration. /etc/ctdbpy/cluster.yaml configures the whole "
    "cluster. If it does not exist, upstream's files in /etc/ctdb are used."
)


@config.command("show")
@supports_api
@click.option(
    "--running", is_flag=True, help="Show the settings that this node's daemon runs with, one per line."
)
@click.pass_obj
def show(session: Session, running: bool) -> None:
    """Show this node's configuration as a cluster file. JSON has the individual settings as well."""
    if session.api:
        # The API has no files, only the running configuration.
        session.show(dict(sorted(session.run(commands.show).settings.items())), format_facts, verbatim=True)
        return
    if running:
        session.show(dict(session.run(commands.show).settings), format_facts, verbatim=True)
        return
    paths = _paths()
    configuration = load(paths)
    file = export_file(configuration, paths)
    answer = {**facts_of(configuration), "cluster_file": cluster_data(file)}
    session.show(answer, lambda _answer: format_cluster(file), verbatim=True)


@config.command("check")
@supports_api
@click.argument("file", required=False, type=_FILE)
@click.option("--local", is_flag=True, help="Check this host only, and ask no daemon.")
@click.pass_obj
def check(session: Session, file: Path | None, local: bool) -> int:
    """Check for errors: in the files, on this host, and between the nodes. Nothing is changed.

    FILE is a cluster file, or a directory with upstream's files, to check in place of the current
    configuration. If the daemon of this node runs, every node is asked, too: whether its files are the same,
    whether FILE is valid there, whether the nodes reach each other, and whether their clocks agree. The exit
    code is 1 if there is an error.
    """
    paths = _paths()
    if file is not None and (file / paths.cluster.name).is_file() and not (file / "nodes").exists():
        file /= paths.cluster.name
    if session.api:
        if local:
            raise local_only_error()
        checked = session.run(commands.check, text="" if file is None else read_cluster_text(file) or "\n")
        rows = [{"level": each.level, "text": each.text} for each in checked.findings]
        session.show(checked, lambda _answer: _format_findings(rows))
    else:
        findings = check_host(paths, file) if local else check_configuration(paths, file, session.connect)
        rows = [each.as_data() for each in findings if each.level is not Level.OK]
        notes = [str(each) for each in findings if each.level is Level.OK]
        for note in () if session.as_json else notes:
            print_note(f"note: {note}")
        answer = {"findings": rows, **({"notes": notes} if notes or not local else {})}
        session.show(answer, lambda _answer: _format_findings(rows))
    return int(any(each["level"] == "error" for each in rows))


@config.command("restore-files")
@click.pass_obj
def restore_files(session: Session) -> None:
    """Write back the lost or damaged files that this node needs for its next start.

    The running daemon has them in memory: cluster.yaml, the keys, the quorum, the pending fences, and the
    history of the databases. No other node is needed. A damaged cluster.yaml is kept as
    cluster.yaml.damaged.
    """
    with session.connect() as connection:
        report = connection.ask(Control.CONFIGURE, ConfigurationRequest(ConfigurationOperation.RESTORE))
    restored = report.notes.splitlines()
    text = f"restored {', '.join(restored)}" if restored else "no file had to be restored"
    if problems := "; ".join(report.problems.splitlines()):
        raise ClientError(f"{text}, but {problems}" if restored else problems)
    session.done(text, restored=restored)


@config.command("import")
@click.argument("directory", required=False, type=_DIRECTORY)
@click.option(
    "--node",
    "nodes",
    multiple=True,
    metavar="NUMBER=DIRECTORY",
    help="A node, and a directory with a copy of its files. Give this for every node.",
)
@click.option("-o", "--output", type=_FILE, help="Write to this file. It must not exist yet.")
@click.pass_obj
def import_(session: Session, directory: Path | None, nodes: tuple[str, ...], output: Path | None) -> int:
    """Convert upstream's files into an equivalent cluster file.

    DIRECTORY has upstream's files; the default is /etc/ctdb. The node's own settings in them (addresses,
    capabilities) are used for all nodes, unless --node gives the files of each node. The exit code is 1 if a
    line had to be left out.
    """
    paths = _paths()
    directories: dict[int | None, Paths] = {}
    for text in nodes:
        number, equals, path = text.partition("=")
        if not equals or not number.isdecimal() or not Path(path).is_dir():
            raise click.BadParameter(f"'{text}' is not NUMBER=DIRECTORY with an existing directory")
        directories[int(number)] = paths_in_directory(paths, Path(path))
    if directories and directory is not None:
        raise click.UsageError("give DIRECTORY or --node, not both")
    if not directories:
        directories[None] = paths if directory is None else paths_in_directory(paths, directory)
    imported = import_nodes(directories, str(output or paths.cluster), paths.etc)
    text = format_cluster(imported.file)
    if output is not None:
        try:
            mode = 0o640 if has_secrets(imported.file) else 0o666
            fd = os.open(output, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
            with os.fdopen(fd, "w", encoding="utf-8") as stream:
                stream.write(text)
        except OSError as error:
            raise ConfigError(f"cannot write '{output}': {error.strerror}") from error
    for note in () if session.as_json else imported.notes:
        print_note(f"note: {note}")
    facts = {"text": text, "file": None if output is None else str(output), "notes": list(imported.notes)}
    session.show(facts, lambda _facts: text if output is None else "", verbatim=True)
    if not imported.skipped:
        return 0
    if not session.as_json:
        lines = "a line was" if len(imported.skipped) == 1 else f"{len(imported.skipped)} lines were"
        print_note(f"{lines} left out, see the notes; check the cluster file before you use it")
    return 1


@config.command("apply")
@supports_api
@click.argument("file", required=False, type=_FILE)
@yes_option
@click.option("--dry-run", is_flag=True, help="Only show what would be changed.")
@click.option("--skip-unreachable", is_flag=True, help="Leave out nodes whose daemon cannot be reached.")
@click.option(
    "--via",
    metavar="COMMAND",
    help="Reach such nodes with this command, for example 'ssh root@{address}'. A shell command is appended.",
)
@click.option("--this-node", is_flag=True, help="Store FILE on this node only; - is standard input.")
@_rollback_option
@click.pass_obj
def apply(session: Session, /, file: Path | None, **options: Any) -> int:
    """Copy FILE to every node as its cluster file, and apply the changes that need no restart.

    The default for FILE is this node's own cluster file. All nodes check it first. If one of them finds an
    error, nothing is changed on any node. Changes of nodes, public addresses, tunables, the log level and
    options of event scripts take effect at once. The command lists what needs a restart.

    If the cluster does not serve as before after the change, or if this command is interrupted, the nodes
    roll the change back.

    A node accepts programs that run as root, and variables that name such a program, from its own
    administrator only. If FILE changes them, it is copied by ssh, or with --via.
    """
    return apply_file(session, _paths(), file, ApplyOptions(**options))


def _complete_names(_context: click.Context, _param: click.Parameter, prefix: str) -> list[str]:
    names = (name.replace(" ", "-") for name in HEADINGS)
    return [name for name in names if name.lower().startswith(prefix.lower())]


@config.command("set")
@click.argument("name", shell_complete=_complete_names)
@click.argument("value")
@click.option("-n", "--node", type=NODE, metavar="NODE", help="Set it for this node alone (number or name).")
@click.option("--script", metavar="SCRIPT", help="NAME is an option of this event script, or of 'all'.")
@yes_option
@click.option("--dry-run", is_flag=True, help="Only show what would be changed.")
@click.option("--skip-unreachable", is_flag=True, help="Leave out nodes whose daemon cannot be reached.")
@_rollback_option
@click.pass_obj
def set_(
    session: Session, /, name: str, value: str, node: int | None, script: str | None, **options: Any
) -> int:
    """Change one value in the cluster file, and apply the file on every node.

    NAME is a setting (log-level), a tunable (MonitorInterval) or an option of event scripts
    (CTDB_SAMBA_SKIP_SHARE_CHECK). Comments and all other lines of the file stay as they are.

    If Pacemaker's resource agent runs the daemon and there is no cluster file, the value is written to
    /etc/ctdb/ctdbpy.conf or ctdb.tunables on every node, which the agent leaves alone. That change is not
    rolled back.
    """
    paths = _paths()
    if _is_under_agent(paths):
        return set_under_agent(
            session, name if script else resolve_name(name), value, node, ApplyOptions(**options)
        )
    before = read_cluster_text(paths.cluster)
    text = with_setting(before, str(paths.cluster), name, value, node=node, script=script)
    return apply_text(session, paths, text, paths.cluster, ApplyOptions(**options), made_from=before)


@config.command("unset")
@click.argument("name", shell_complete=_complete_names)
@click.option(
    "-n", "--node", type=NODE, metavar="NODE", help="Remove this node's own value (number or name)."
)
@click.option("--script", metavar="SCRIPT", help="NAME is an option of this event script, or of 'all'.")
@yes_option
@click.option("--dry-run", is_flag=True, help="Only show what would be changed.")
@click.option("--skip-unreachable", is_flag=True, help="Leave out nodes whose daemon cannot be reached.")
@_rollback_option
@click.pass_obj
def unset(session: Session, /, name: str, node: int | None, script: str | None, **options: Any) -> int:
    """Remove one value from the cluster file, so that its default applies, and apply the file on every node.

    This undoes `config set`, and takes the same names. A node's own value stays, unless --node names that
    node. It is no error if the value is not set. Comments and all other lines of the file stay as they are.
    """
    paths = _paths()
    if _is_under_agent(paths):
        name = name if script else resolve_name(name, "unset")
        return set_under_agent(session, name, None, node, ApplyOptions(**options))
    before = read_cluster_text(paths.cluster)
    text, notes = without_setting(before, str(paths.cluster), name, node=node, script=script)
    for note in notes:
        print_note(f"note: {note}")
    return apply_text(session, paths, text, paths.cluster, ApplyOptions(**options), made_from=before)


def _is_under_agent(paths: Paths) -> bool:
    return not os.path.lexists(paths.cluster) and is_written_by_agent(paths.conf)


def _paths() -> Paths:
    return Paths.from_environment(os.environ)


def _format_findings(findings: list[dict[str, str]]) -> str:
    lines = [f"{each['level']}: {each['text']}" for each in findings]
    errors = sum(each["level"] == "error" for each in findings)
    if sys.stdout.isatty():
        lines = [click.style(line, fg="red" if line.startswith("error") else "yellow") for line in lines]
    counts = (_count(errors, "mistake"), _count(len(findings) - errors, "warning"))
    lines.append(", ".join(filter(None, counts)) or "no mistakes found")
    return "".join(f"{line}\n" for line in lines)


def _count(number: int, word: str) -> str:
    return f"{number} {word}{'s' if number > 1 else ''}" if number else ""

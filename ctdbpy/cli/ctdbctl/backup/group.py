# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl backup`: back up the whole cluster into one file, and restore a cluster from it."""

from __future__ import annotations

from datetime import datetime
from pathlib import Path
from typing import Any, Final

import click

from ctdbpy.admin.commands import backups
from ctdbpy.backup import cluster_backup, extraction
from ctdbpy.backup.encryption import read_key
from ctdbpy.backup.extraction import read_manifest
from ctdbpy.backup.manifest import Manifest
from ctdbpy.cli.ctdbctl.framework import tables
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group, wait_option
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.framework.remote import local_only_error, supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session, colourize, print_note, terminal_width
from ctdbpy.client.databases import Database
from ctdbpy.errors import InvalidArgument
from ctdbpy.wire.constants import DbFlag

backup = group(
    "Back up the whole cluster into one file, or restore it.",
    "ctdbpy.cli.ctdbctl.backup.restore",
    "ctdbpy.cli.ctdbctl.backup.hosts",
)

#: The backup was written, but a node or a database could not be read.
EXIT_PARTIAL: Final = 3


def secrets_option(function: Any) -> Any:
    """Add the option --secrets KEYFILE. The command gets the passphrase, or b"" without the option."""
    return click.option(
        "--secrets",
        "key",
        metavar="KEYFILE",
        callback=_read_key,
        help="Include Samba's secrets. They are encrypted with the first line of KEYFILE.",
    )(function)


def _read_key(_context: click.Context, _param: click.Parameter, value: str | None) -> bytes:
    return read_key(Path(value)) if value is not None else b""


@backup.command("create")
@supports_api
@click.argument("target", metavar="[FILE|DIRECTORY]", type=click.Path(path_type=Path), required=False)
@click.option(
    "--keep",
    type=click.IntRange(1),
    metavar="NUMBER",
    help="Keep only the newest NUMBER backups in DIRECTORY.",
)
@click.option("--if-leader", is_flag=True, help="Do nothing unless this node is the leader.")
@secrets_option
@wait_option
@click.pass_obj
def create(session: Session, target: Path | None, keep: int | None, if_leader: bool, key: bytes) -> int:
    """Back up databases, configuration, event scripts and smb.conf of all nodes into one file.

    In a DIRECTORY the file is named after the time. Other nodes send their files over the cluster's links;
    a host without a daemon is asked by ssh. If a node or a database cannot be read, the backup is made
    without it. The exit code is 3 then, and the file's name in a DIRECTORY ends with .partial.tar.gz.

    Without a target, or with --api, the node makes the backup as for the web UI: with the key of the nightly
    backups, and by default in their directory or else in /var/lib/ctdb/backups. What it lacks is a warning.
    """
    if target is None or session.api:
        if keep is not None or if_leader or key:
            if session.api:
                raise local_only_error()
            raise click.UsageError("--keep, --if-leader and --secrets need a FILE or DIRECTORY")
        session.show_result(session.run(backups.create, directory=str(target or "")))
        return 0
    directory = cluster_backup.check_target(target, keep)
    with session.cluster() as cluster:
        if if_leader and cluster.leader(session.timeout_s) != cluster.connection.pnn:
            session.done("this node does not lead the cluster: nothing to do here", file=None)
            return 0
        path, manifest, old = cluster_backup.create(
            cluster.connection, target, keep=keep, key=key, progress=session.progress
        )
        backups.remember(cluster, str(directory.resolve()))
    session.done(
        f"{path} has {manifest.summary}",
        file=str(path),
        missing=manifest.missing,
        removed=[str(each) for each in old],
    )
    for each in manifest.missing:
        print_note(f"ctdbctl: the backup lacks {each}")
    return EXIT_PARTIAL if manifest.missing else 0


@backup.command("schedule")
@supports_api
@click.argument("directory", default="")
@click.option(
    "--time", default="", metavar="HH:MM", help="The time of day. Default: as it is, at first 03:00."
)
@click.option(
    "--keep", type=click.IntRange(1), metavar="NUMBER", help="How many stay. Default: as it is, at first 14."
)
@secrets_option
@click.option("--without-secrets", is_flag=True, help="Leave out passwords, the domain membership and keys.")
@click.pass_obj
def schedule(session: Session, /, key: bytes, **arguments: Any) -> None:
    """Make a backup each night, and the first one now.

    DIRECTORY may lie in no share or export. Default: the present one, or else /var/lib/ctdb/backups. The
    nodes keep the passphrase of --secrets, so you need that option only once.
    """
    try:
        passphrase = key.decode()
    except UnicodeError:
        raise InvalidArgument("cannot use the passphrase: its file is not UTF-8") from None
    session.show_result(session.run(backups.schedule, passphrase=passphrase, **arguments))


@backup.command("show")
@click.argument("file", type=click.Path(path_type=Path))
@click.pass_obj
def show(session: Session, file: Path) -> None:
    """Show the content of a backup: nodes, databases and files, and what is missing."""
    manifest = read_manifest(file)
    session.show(_manifest_fields(manifest), _format_manifest, verbatim=True)


@backup.command("verify")
@click.argument("file", type=click.Path(path_type=Path))
@secrets_option
@click.pass_obj
def verify(session: Session, file: Path, key: bytes) -> None:
    """Verify all checksums of a backup. With --secrets, also check the secrets."""
    manifest = extraction.verify(file, key)
    caveat = "; its secrets were not checked" if manifest.sealed is not None and not key else ""
    session.done(f"{file} is sound: it has {manifest.summary}{caveat}", file=str(file))


# -- output ---------------------------------------------------------------------------------------------


def creation_time(manifest: Manifest) -> str:
    """When the backup was made, in this host's time zone."""
    try:
        return datetime.fromisoformat(manifest.made).astimezone().isoformat(sep=" ", timespec="seconds")
    except ValueError:
        return manifest.made


def _show_list(session: Session, result: backups.BackupList) -> None:
    session.show(result, _format_list, verbatim=True)
    for warning in result.warnings:
        print_note(session.format_message(f"warning: {warning}"))


def _format_list(answer: Answer) -> str:
    rows = [
        {
            "at": each["at"],
            "size": tables.format_size(each["size_bytes"]),
            "nodes": ",".join(map(str, each["nodes"])),
            "secrets": each["has_secrets"],
            "complete": each["is_complete"],
            "file": each["file"],
        }
        for each in answer["backups"]
    ]
    table = tables.format_table(rows, terminal_width()) or "no backups; see 'ctdbctl backup create'\n"
    if not answer["schedule"]:
        return f"{table}nightly backups are off\n"
    return f"{table}a backup is made in {answer['directory']} {answer['schedule']}\n"


def _manifest_fields(manifest: Manifest) -> Answer:
    return {
        "made": creation_time(manifest),
        "program": manifest.program,
        "secrets": "encrypted" if manifest.sealed is not None else "none",
        "missing": list(manifest.missing),
        "nodes": [
            {"number": each.number, "name": each.name, "address": each.address} for each in manifest.nodes
        ],
        "databases": [
            {
                "name": each.name,
                "kind": Database(0, each.name, DbFlag(each.flags)).kind,
                "records": each.records,
                "size": each.member.size,
            }
            for each in manifest.databases
        ],
        "files": [
            {
                "path": each.path,
                "nodes": ",".join(map(str, each.nodes)),
                "mode": f"{each.mode:04o}" if each.member else "link",
                "owner": f"{each.owner}:{each.group}",
                "size": each.member.size if each.member else 0,
            }
            for each in manifest.files
        ],
    }


def _format_manifest(answer: Answer) -> str:
    width = terminal_width()
    head = f"made {answer['made']} by {answer['program']}; secrets: {answer['secrets']}\n"
    missing = "".join(f"it lacks {each}\n" for each in answer["missing"])
    parts = [tables.format_table(answer[name], width, colourize) for name in ("nodes", "databases", "files")]
    return head + missing + "\n" + "\n".join(part for part in parts if part)


derive(backup, backups.list_, show=_show_list)
derive(backup, backups.unschedule)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Backups of the cluster's configuration and databases: list them, make one, and schedule them."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from ctdbpy.admin.commands.answers import Answer, Done, format_timestamp
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.configuration import edits
from ctdbpy.admin.nas.change import run_here
from ctdbpy.backup.messages import Attempt, BackupFile, Catalogue
from ctdbpy.backup.subject import (
    BEGIN_BACKUP,
    FOLLOW_BACKUP,
    HAS_KEY,
    LIST_BACKUPS,
    PREPARE_DIRECTORY,
    REMEMBER_DIRECTORY,
    STORE_KEY,
)
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.targets import nodes_of, require_active
from ctdbpy.config.yaml.edits import with_setting, without_setting
from ctdbpy.errors import ClientError, ConfigError, InvalidArgument
from ctdbpy.runtime import typed_json
from ctdbpy.runtime.node_actions import ask_nodes, require_all, run_on_nodes

#: A directory may be on a file system that hangs. The other nodes' backups are listed all the same.
_ACTION_TIMEOUT_S: Final = 8.0
_PASSPHRASE_MIN: Final = 12
_PASSPHRASE_MAX: Final = 1000


@dataclass(frozen=True, slots=True)
class Backup(Answer):
    """A file with the cluster's configuration and databases. It does not have the files of shares.

    Attributes:
        nodes: The nodes that have the file: all on a shared file system, otherwise one.
        has_secrets: It has the users' passwords, the domain membership and the keys, encrypted.
        is_complete: No node, file or database was left out.
    """

    file: str
    at: str
    size_bytes: int
    nodes: tuple[int, ...]
    has_secrets: bool
    is_complete: bool
    is_nightly: bool


@dataclass(frozen=True, slots=True)
class BackupList(Answer):
    """The backups that the nodes have, the newest first.

    Attributes:
        directory: Where a backup is made by default.
        schedule: When nightly backups are made, in words. Empty if none are.
        has_key: The queried node has a passphrase, so a new backup gets the secrets.
        warnings: What is missing from the list.
    """

    backups: tuple[Backup, ...]
    directory: str = ""
    schedule: str = ""
    has_key: bool = False
    warnings: tuple[str, ...] = ()
    nightly_has_secrets: bool = True


@command("Backups", Role.VIEW)
def list_(cluster: Cluster) -> BackupList:
    """Show the backups that the nodes have, the newest first, and the nightly schedule."""
    connection = cluster.connection
    nodes = nodes_of(connection)
    reachable = connected(nodes)
    results, errors = ask_nodes(connection, reachable, LIST_BACKUPS.name, {}, _ACTION_TIMEOUT_S)
    errors |= {each.pnn: "it is disconnected" for each in nodes if each.pnn not in reachable}
    warnings = [f"cannot list the backups of node {pnn}: {why}" for pnn, why in sorted(errors.items())]
    catalogues = {pnn: typed_json.decoder(Catalogue)(data) for pnn, data in sorted(results.items())}

    owners: dict[BackupFile, list[int]] = {}
    for pnn, catalogue in catalogues.items():
        warnings += catalogue.warnings
        for file in catalogue.files:
            owners.setdefault(file, []).append(pnn)
    backups = [_to_answer(file, pnns) for file, pnns in owners.items()]
    backups.sort(key=lambda each: (each.at, each.file), reverse=True)

    own = catalogues.get(connection.pnn) or next(iter(catalogues.values()), Catalogue("", has_key=False))
    schedule = f"each night at {own.nightly_time}; the newest {own.keep} stay" if own.nightly_time else ""
    return BackupList(
        tuple(backups),
        own.directory,
        schedule,
        own.has_key,
        tuple(dict.fromkeys(warnings)),
        own.nightly_has_secrets,
    )


@command("Backups", Role.ADMINISTER, secrets=("passphrase",))
def create(cluster: Cluster, *, directory: str = "", passphrase: str = "") -> Done:
    """Back up the configuration and the databases of the cluster now, but not the files of its shares.

    It has the users' passwords and the keys only if the nodes have a passphrase to encrypt them with. It is
    never deleted automatically.

    Args:
        directory: A directory on the nodes, in no share or export. Default: that of the nightly backups, or
            else /var/lib/ctdb/backups.
        passphrase: Needed only once: the nodes keep it for all later backups. A restore needs it, so write it
            down.
    """
    require_active(cluster.connection, "back the cluster up")
    if passphrase:
        run_here(cluster, PREPARE_DIRECTORY, directory=directory)
        _store_key(cluster, passphrase)
    decode = typed_json.decoder(Attempt)
    attempt = decode(run_here(cluster, BEGIN_BACKUP, directory=directory))
    # Before the end, because the node goes on with the backup if this process dies.
    remember(cluster, attempt.directory)
    while not attempt.has_ended:
        cluster.progress(attempt.step)
        attempt = decode(run_here(cluster, FOLLOW_BACKUP, attempt_id=attempt.id, step=attempt.step))
    if attempt.error:
        raise ClientError(attempt.error)

    pnn = cluster.connection.pnn
    warnings = [f"the backup lacks {each}" for each in attempt.missing]
    if not attempt.has_secrets:
        warnings.append(
            "it was made without a passphrase, so it has neither users' passwords nor the domain membership"
        )
    if attempt.is_local:
        warnings.append(f"it is on the own disk of node {pnn}, so copy it to another host")
    return Done(f"{attempt.path} has {attempt.summary}", pnn, warning="; ".join(warnings) or None)


@command("Backups", Role.ADMINISTER, secrets=("passphrase",))
def schedule(
    cluster: Cluster,
    *,
    directory: str = "",
    time: str = "",
    keep: int | None = None,
    passphrase: str = "",
    without_secrets: bool = False,
) -> Done:
    """Make a backup each night, and the first one now.

    Args:
        directory: A directory on the nodes, in no share or export. On a shared file system all nodes have all
            backups. Default: the present one, or else /var/lib/ctdb/backups.
        time: The time of day on the nodes. Default: as it is, at first 03:00.
        keep: How many nightly backups stay. Default: as it is, at first 14.
        passphrase: Needed only once: the nodes keep it for all later backups. A restore needs it, so write it
            down.
        without_secrets: Leave out the users' passwords, the domain membership and the keys.
    """
    connection, file = cluster.connection, edits.read_file(cluster)
    if without_secrets and passphrase:
        raise InvalidArgument("cannot schedule backups: those without secrets need no passphrase")
    options = {"CTDB_BACKUP_SECRETS": "no" if without_secrets else "yes"}
    if time:
        options["CTDB_BACKUP_TIME"] = time
    if keep is not None:
        options["CTDB_BACKUP_KEEP"] = str(keep)
    text = _with_options(file.text, file.source, options)
    if not (without_secrets or passphrase):
        _require_key(cluster)

    directory = run_here(cluster, PREPARE_DIRECTORY, directory=directory)
    text = _with_options(text, file.source, {"CTDB_BACKUP_DIR": directory})
    plan = edits.plan(cluster, file, text, skip_unreachable=None)
    require_all(run_on_nodes(connection, plan.reachable, PREPARE_DIRECTORY, directory=directory))
    if passphrase:
        _store_key(cluster, passphrase)
    return Done(f"a backup is made in {directory} each night", warning=edits.roll_out(cluster, plan))


@command("Backups", Role.ADMINISTER, confirm="no more nightly backups will be made; the present ones stay")
def unschedule(cluster: Cluster) -> Done:
    """End the nightly backups. No backup is deleted."""
    file = edits.read_file(cluster)
    text, notes = without_setting(file.text, file.source, "CTDB_BACKUP_DIR")
    if text == file.text:
        return Done("; ".join(notes))
    warning = edits.roll_out(cluster, edits.plan(cluster, file, text, skip_unreachable=None))
    return Done("nightly backups are off", warning="; ".join(filter(None, [*notes, warning])) or None)


def remember(cluster: Cluster, directory: str) -> None:
    """Have the list look into a directory. A node that misses this does not list what it has there."""
    with suppress(ClientError):
        nodes = connected(cluster.nodes())
        arguments = {"directory": directory}
        ask_nodes(cluster.connection, nodes, REMEMBER_DIRECTORY.name, arguments, _ACTION_TIMEOUT_S)


def _with_options(text: str, source: str, options: Mapping[str, str]) -> str:
    try:
        for name, value in options.items():
            text = with_setting(text, source, name, value)
    except ConfigError as error:
        raise InvalidArgument(str(error)) from None
    return text


def _require_key(cluster: Cluster) -> None:
    has_key = require_all(run_on_nodes(cluster.connection, connected(cluster.nodes()), HAS_KEY))
    if lacking := [pnn for pnn in sorted(has_key) if not has_key[pnn]]:
        raise InvalidArgument(
            f"cannot schedule backups: node {lacking[0]} has no passphrase; give one, or omit the secrets"
        )


def _store_key(cluster: Cluster, passphrase: str) -> None:
    """Give all connected nodes the passphrase, unless one of them has another."""
    if not (
        passphrase.isprintable()
        and _PASSPHRASE_MIN <= len(passphrase.strip()) <= len(passphrase) <= _PASSPHRASE_MAX
    ):
        raise InvalidArgument(
            f"cannot use this passphrase: give one line of {_PASSPHRASE_MIN} to {_PASSPHRASE_MAX} characters"
        )
    nodes = connected(cluster.nodes())
    for is_dry_run in (True, False):
        require_all(
            run_on_nodes(cluster.connection, nodes, STORE_KEY, passphrase=passphrase, is_dry_run=is_dry_run)
        )


def _to_answer(file: BackupFile, pnns: list[int]) -> Backup:
    try:
        at = format_timestamp(round(datetime.fromisoformat(file.made).timestamp() * 1e6))
    except (ValueError, OverflowError):
        at = ""
    return Backup(
        file.path, at, file.size_bytes, tuple(pnns), file.has_secrets, file.is_complete, file.is_nightly
    )

# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl backup restore` and `restore-db`: restore a cluster on new hosts, or single databases."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click

from ctdbpy.admin.backup.creation import (
    SAMBA_SECRET_DATABASES,
    SECRET_DATABASES,
    DatabasePart,
    NodePart,
    write_part,
)
from ctdbpy.admin.backup.extraction import UnpackedBackup, unpack_cluster
from ctdbpy.admin.backup.installation import scratch_directory
from ctdbpy.admin.backup.remapping import (
    Remapping,
    files_containing,
    parse_replacements,
    plan_remapping,
    remap_part,
)
from ctdbpy.admin.ssh import CHANGE_TIMEOUT_S, LOCAL, query_ctdbctl
from ctdbpy.cli.ctdbctl.backup.group import backup, creation_time, secrets_option
from ctdbpy.cli.ctdbctl.framework.commands import Answer, wait_option, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.client import backups, databases
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import DbFlag


@backup.command("restore")
@click.argument("file", type=click.Path(path_type=Path))
@click.option(
    "--nodes",
    metavar="ADDRESS,...",
    help="The private addresses of the new nodes, in the order of their numbers: one node for each.",
)
@click.option(
    "--replace",
    "words",
    metavar="OLD=NEW",
    multiple=True,
    help="Replace an address or interface everywhere in the configuration. May be given several times.",
)
@click.option(
    "--overwrite", is_flag=True, help="Replace databases that the hosts have already. The old files are kept."
)
@click.option(
    "--this-node",
    type=click.IntRange(0),
    metavar="NUMBER",
    help="Restore only this host, as node NUMBER. For hosts that cannot reach each other by ssh.",
)
@secrets_option
@yes_option
@wait_option
@click.pass_obj
def restore(
    session: Session,
    file: Path,
    nodes: str | None,
    words: tuple[str, ...],
    overwrite: bool,
    this_node: int | None,
    key: bytes,
) -> int:
    """Restore a cluster from a backup: its files and databases are copied to every host by ssh.

    Run it on one of the new hosts, where no daemon runs yet. All hosts are checked before any is changed.
    Replaced files are kept below /var/lib/ctdb. Nothing is started: the command lists what is left to do.
    """
    paths = Paths.from_environment(os.environ)
    addresses = [each.strip() for each in nodes.split(",")] if nodes else []
    with _unpacked(file, paths, key) as (unpacked, scratch):
        mapping = plan_remapping(unpacked.parts, addresses, parse_replacements(words))
        parts = [remap_part(unpacked.parts, number, mapping, paths) for number in sorted(mapping.nodes)]
        if unused := sorted(parse_replacements(words).keys() - mapping.words.used):
            raise ClientError(
                f"cannot replace '{unused[0]}': it is nowhere in the configuration of the backup"
            )
        chosen = _select_nodes(parts, this_node)
        targets = {part.node.number: LOCAL if this_node is not None else part.node.address for part in chosen}
        _check_hosts(chosen, targets, overwrite)
        hosts = ", ".join(f"node {part.node.number} on {part.node.address}" for part in chosen)
        session.confirm(f"the cluster of {creation_time(unpacked.manifest)} is restored: {hosts}")
        rows = []
        for part in chosen:
            session.progress(f"node {part.node.number} is restored")
            rows.append(_install(part, targets[part.node.number], unpacked, overwrite, scratch))
    to_do = [*_remaining_steps(unpacked, mapping, parts, has_key=bool(key))]
    session.clear_progress()
    session.show({"nodes": rows, "to_do": to_do}, _format_result)
    return int(any(row["problem"] for row in rows))


@backup.command("restore-db")
@click.argument("file", type=click.Path(path_type=Path))
@click.argument("names", metavar="DB...", nargs=-1, required=True)
@secrets_option
@yes_option
@wait_option
@click.pass_obj
def restore_db(session: Session, file: Path, names: tuple[str, ...], key: bytes) -> None:
    """Replace all records of databases of the running cluster by those in a backup."""
    paths = Paths.from_environment(os.environ)
    with _unpacked(file, paths, key) as (unpacked, _scratch):
        known = {each.name: (each, path) for each, path in unpacked.databases}
        for name in names:
            if name not in known:
                hint = "; it is among the secrets: name the passphrase with --secrets"
                raise ClientError(
                    f"cannot find database '{name}' in '{file}'"
                    + (hint if name in SECRET_DATABASES and unpacked.manifest.sealed and not key else "")
                )
        timestamp = creation_time(unpacked.manifest)
        session.confirm(
            f"all records of {', '.join(names)} are replaced on every node by those of {timestamp}"
        )
        with session.cluster() as cluster:
            for name in names:
                each, path = known[name]
                stored = backups.read_backup(str(path))
                backups.check_backup(stored)
                database = databases.attach(cluster.connection, name, DbFlag(each.flags))
                databases.replace_records(
                    cluster, database, backups.read_buffers(stored), count=stored.records, renumber=True
                )
    session.done(f"{', '.join(names)}: as of {timestamp}", databases=names)


@contextmanager
def _unpacked(file: Path, paths: Paths, key: bytes) -> Iterator[tuple[UnpackedBackup, Path]]:
    """Unpack the backup beside the databases, where there is enough space and other users cannot read it."""
    with ExitStack() as stack:
        try:
            scratch = stack.enter_context(scratch_directory(paths.var))
            unpacked = unpack_cluster(file, scratch, key)
        except OSError as error:
            raise ClientError(f"cannot unpack '{file}' in '{paths.var}': {error.strerror}") from error
        yield unpacked, scratch


def _select_nodes(parts: Sequence[NodePart], this_node: int | None) -> list[NodePart]:
    """The nodes to restore. This host's node is last, which allows a retry after a failure elsewhere.

    Raises ClientError.
    """
    if this_node is not None:
        found = [part for part in parts if part.node.number == this_node]
        if not found:
            known = ", ".join(str(part.node.number) for part in parts)
            raise ClientError(f"cannot restore node {this_node}: there is no such node; there are {known}")
        return found
    if not any(is_local_address(part.node.address) for part in parts):
        known = ", ".join(part.node.address for part in parts)
        raise ClientError(
            f"cannot restore the cluster: this host has none of the addresses {known}; "
            "run it on one of the new nodes, and give their addresses with --nodes if they are others"
        )
    return sorted(parts, key=lambda part: is_local_address(part.node.address))


def _check_hosts(parts: Sequence[NodePart], targets: Mapping[int, str], overwrite: bool) -> None:
    """Ask every host whether it can be restored. Raises ClientError with the problems of all hosts."""

    def check(part: NodePart) -> object:
        words = [
            "backup",
            "node-install",
            "--look",
            part.node.persistent,
            *(["--overwrite"] if overwrite else []),
        ]
        try:
            return query_ctdbctl(targets[part.node.number], words).get("problem")
        except ClientError as error:
            return error

    with ThreadPoolExecutor(len(parts)) as pool:
        replies = dict(zip(targets, pool.map(check, parts), strict=True))
    problems = [f"node {pnn}, {targets[pnn] or 'this host'}: {each}" for pnn, each in replies.items() if each]
    if problems:
        raise ClientError("cannot restore the cluster, nothing was changed: " + "\n".join(problems))


def _install(
    part: NodePart, address: str, unpacked: UnpackedBackup, overwrite: bool, scratch: Path
) -> Answer:
    """Install a node on its host. Returns the node's row of the answer."""
    row: Answer = {
        "node": part.node.number,
        "address": part.node.address,
        "problem": "",
        "kept": "",
        "to_do": [],
    }
    args = ["backup", "node-install", *(["--overwrite"] if overwrite else [])]
    try:
        with ExitStack() as stack:
            stored = [
                DatabasePart(
                    each.name, DbFlag(each.flags), each.records, stack.enter_context(file.open("rb"))
                )
                for each, file in unpacked.databases
            ]
            archive = stack.enter_context(tempfile.TemporaryFile(dir=scratch))
            write_part(archive, part, stored)
            archive.seek(0)
            return row | query_ctdbctl(address, args, archive, timeout_s=CHANGE_TIMEOUT_S)
    except OSError as error:
        return row | {"problem": f"cannot write the node's archive into '{scratch.parent}': {error.strerror}"}
    except ClientError as error:
        return row | {"problem": str(error)}


def _remaining_steps(
    unpacked: UnpackedBackup, mapping: Remapping, parts: Sequence[NodePart], *, has_key: bool
) -> Iterator[str]:
    """The steps that are left to the administrator."""
    yield from (f"the backup lacks {each}" for each in unpacked.manifest.missing)
    for number in mapping.added:
        yield f"node {number} is new, and has the files of the first node: check them"
    for part in unpacked.parts:
        if part.node.number in mapping.gone and (files := files_containing(part.node.address, parts)):
            yield f"{part.node.address} is no longer a node, but still stands in {', '.join(files)}"
    names = {each.name for each, _place in unpacked.databases}
    if has_key and "passdb.tdb" in names:
        yield "Samba's local users need their Unix accounts on every node (useradd, or a directory service)"
    elif not names & SAMBA_SECRET_DATABASES:
        yield (
            "Samba's secrets are not restored: join the domain again (net ads join), or create local "
            "users again (smbpasswd -a)"
            + ("; --secrets restores them" if unpacked.manifest.sealed is not None else "")
        )
    if not has_key:
        yield (
            "if the cluster had them, make these again: its key (ctdbctl cluster key make, then push), "
            "password files of fence devices and iSCSI, grants of the API"
        )
    replicated = [each.name for each, _place in unpacked.databases if not each.flags & DbFlag.PERSISTENT]
    if replicated:
        yield f"when the cluster runs: ctdbctl backup restore-db FILE {' '.join(replicated)}"
    yield "start it: systemctl enable --now ctdbpyd ctdbpy-exporter, on every node; then ctdbctl status"


def _format_result(answer: Answer) -> str:
    lines, to_do = [], []
    for row in answer["nodes"]:
        name = f"node {row['node']}"
        if row["problem"]:
            lines.append(f"{name} is NOT restored on {row['address']}: {row['problem']}")
        else:
            kept = f"; the replaced files are in {row['kept']}" if row["kept"] else ""
            lines.append(f"{name} is restored on {row['address']}{kept}")
        to_do += [f"{name}: {each}" for each in row["to_do"]]
    return "\n".join([*lines, "left to do:", *(f"  - {each}" for each in (*to_do, *answer["to_do"]))]) + "\n"

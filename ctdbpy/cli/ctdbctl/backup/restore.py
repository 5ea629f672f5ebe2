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
    SAMBAS_SECRETS,
    SECRET_DATABASES,
    DatabasePart,
    NodePart,
    write_part,
)
from ctdbpy.admin.backup.extraction import Unpacked, unpack_cluster
from ctdbpy.admin.backup.installation import scratch_in
from ctdbpy.admin.backup.remapping import Renewal, files_with, read_words, renewal, renewed_part
from ctdbpy.cli.ctdbctl.backup.group import backup, moment_of, with_key
from ctdbpy.cli.ctdbctl.framework.commands import Answer, asks, waits
from ctdbpy.cli.ctdbctl.framework.other_hosts import CHANGE_LIMIT_S, HERE, ask_there
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.client import backups, databases
from ctdbpy.config.parsing.addresses import host_has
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
@with_key
@asks
@waits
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
    with _unpacked(file, paths, key) as (found, scratch):
        how = renewal(found.parts, addresses, read_words(words))
        parts = [renewed_part(found.parts, number, how, paths) for number in sorted(how.nodes)]
        if unused := sorted(read_words(words).keys() - how.words.used):
            raise ClientError(
                f"cannot replace '{unused[0]}': it is nowhere in the configuration of the backup"
            )
        chosen = _chosen(parts, this_node)
        places = {part.node.number: HERE if this_node is not None else part.node.address for part in chosen}
        _look(chosen, places, overwrite)
        hosts = ", ".join(f"node {part.node.number} on {part.node.address}" for part in chosen)
        session.confirm(f"the cluster of {moment_of(found.manifest)} is restored: {hosts}")
        rows = []
        for part in chosen:
            session.progress(f"node {part.node.number} is restored")
            rows.append(_install(part, places[part.node.number], found, overwrite, scratch))
    to_do = [*_left_to_do(found, how, parts, has_key=bool(key))]
    session.clear_progress()
    session.show({"nodes": rows, "to_do": to_do}, _outcome)
    return int(any(row["problem"] for row in rows))


@backup.command("restore-db")
@click.argument("file", type=click.Path(path_type=Path))
@click.argument("names", metavar="DB...", nargs=-1, required=True)
@with_key
@asks
@waits
@click.pass_obj
def restore_db(session: Session, file: Path, names: tuple[str, ...], key: bytes) -> None:
    """Replace all records of databases of the running cluster by those in a backup."""
    paths = Paths.from_environment(os.environ)
    with _unpacked(file, paths, key) as (found, _scratch):
        known = {each.name: (each, place) for each, place in found.databases}
        for name in names:
            if name not in known:
                hint = "; it is among the secrets: name the passphrase with --secrets"
                raise ClientError(
                    f"cannot find database '{name}' in '{file}'"
                    + (hint if name in SECRET_DATABASES and found.manifest.sealed and not key else "")
                )
        moment = moment_of(found.manifest)
        session.confirm(f"all records of {', '.join(names)} are replaced on every node by those of {moment}")
        with session.cluster() as cluster:
            for name in names:
                each, place = known[name]
                stored = backups.read_backup(str(place))
                backups.check_backup(stored)
                database = databases.attach(cluster.connection, name, DbFlag(each.flags))
                databases.replace_records(
                    cluster, database, backups.read_buffers(stored), count=stored.records, renumber=True
                )
    session.done(f"{', '.join(names)}: as of {moment}", databases=names)


@contextmanager
def _unpacked(file: Path, paths: Paths, key: bytes) -> Iterator[tuple[Unpacked, Path]]:
    """Unpack the backup beside the databases, where there is enough space and other users cannot read it."""
    with ExitStack() as stack:
        try:
            scratch = stack.enter_context(scratch_in(paths.var))
            found = unpack_cluster(file, scratch, key)
        except OSError as error:
            raise ClientError(f"cannot unpack '{file}' in '{paths.var}': {error.strerror}") from error
        yield found, scratch


def _chosen(parts: Sequence[NodePart], this_node: int | None) -> list[NodePart]:
    """The nodes to restore. This host's node is last, which allows a retry after a failure elsewhere.

    Raises ClientError.
    """
    if this_node is not None:
        found = [part for part in parts if part.node.number == this_node]
        if not found:
            known = ", ".join(str(part.node.number) for part in parts)
            raise ClientError(f"cannot restore node {this_node}: there is no such node; there are {known}")
        return found
    if not any(host_has(part.node.address) for part in parts):
        known = ", ".join(part.node.address for part in parts)
        raise ClientError(
            f"cannot restore the cluster: this host has none of the addresses {known}; "
            "run it on one of the new nodes, and give their addresses with --nodes if they are others"
        )
    return sorted(parts, key=lambda part: host_has(part.node.address))


def _look(parts: Sequence[NodePart], places: Mapping[int, str], overwrite: bool) -> None:
    """Ask every host whether it can be restored. Raises ClientError with the problems of all hosts."""

    def look(part: NodePart) -> object:
        words = [
            "backup",
            "node-install",
            "--look",
            part.node.persistent,
            *(["--overwrite"] if overwrite else []),
        ]
        try:
            return ask_there(places[part.node.number], words).get("problem")
        except ClientError as error:
            return error

    with ThreadPoolExecutor(len(parts)) as pool:
        found = dict(zip(places, pool.map(look, parts), strict=True))
    problems = [f"node {pnn}, {places[pnn] or 'this host'}: {each}" for pnn, each in found.items() if each]
    if problems:
        raise ClientError("cannot restore the cluster, nothing was changed: " + "\n".join(problems))


def _install(part: NodePart, place: str, found: Unpacked, overwrite: bool, scratch: Path) -> Answer:
    """Install a node on its host. Returns the node's row of the answer."""
    row: Answer = {
        "node": part.node.number,
        "address": part.node.address,
        "problem": "",
        "kept": "",
        "to_do": [],
    }
    words = ["backup", "node-install", *(["--overwrite"] if overwrite else [])]
    try:
        with ExitStack() as stack:
            stored = [
                DatabasePart(
                    each.name, DbFlag(each.flags), each.records, stack.enter_context(file.open("rb"))
                )
                for each, file in found.databases
            ]
            archive = stack.enter_context(tempfile.TemporaryFile(dir=scratch))
            write_part(archive, part, stored)
            archive.seek(0)
            return row | ask_there(place, words, archive, limit_s=CHANGE_LIMIT_S)
    except OSError as error:
        return row | {"problem": f"cannot write the node's archive into '{scratch.parent}': {error.strerror}"}
    except ClientError as error:
        return row | {"problem": str(error)}


def _left_to_do(found: Unpacked, how: Renewal, parts: Sequence[NodePart], *, has_key: bool) -> Iterator[str]:
    """The steps that are left to the administrator."""
    yield from (f"the backup lacks {each}" for each in found.manifest.missing)
    for number in how.added:
        yield f"node {number} is new, and has the files of the first node: check them"
    for part in found.parts:
        if part.node.number in how.gone and (files := files_with(part.node.address, parts)):
            yield f"{part.node.address} is no longer a node, but still stands in {', '.join(files)}"
    names = {each.name for each, _place in found.databases}
    if has_key and "passdb.tdb" in names:
        yield "Samba's local users need their Unix accounts on every node (useradd, or a directory service)"
    elif not names & SAMBAS_SECRETS:
        yield (
            "Samba's secrets are not restored: join the domain again (net ads join), or create local "
            "users again (smbpasswd -a)"
            + ("; --secrets restores them" if found.manifest.sealed is not None else "")
        )
    if not has_key:
        yield (
            "if the cluster had them, make these again: its key (ctdbctl cluster key make, then push), "
            "password files of fence devices and iSCSI, grants of the API"
        )
    replicated = [each.name for each, _place in found.databases if not each.flags & DbFlag.PERSISTENT]
    if replicated:
        yield f"when the cluster runs: ctdbctl backup restore-db FILE {' '.join(replicated)}"
    yield "start it: systemctl enable --now ctdbpyd ctdbpy-exporter, on every node; then ctdbctl status"


def _outcome(answer: Answer) -> str:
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

# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl backup restore` and `restore-db`: restore a cluster on new hosts, or single databases."""

from __future__ import annotations

import os
from pathlib import Path

import click

from ctdbpy.admin.bootstrap import restored_hosts
from ctdbpy.backup import cluster_restore
from ctdbpy.backup.creation import SECRET_DATABASES
from ctdbpy.cli.ctdbctl.backup.group import backup, creation_time, secrets_option
from ctdbpy.cli.ctdbctl.framework.commands import Answer, wait_option, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session, current_author, print_note
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError
from ctdbpy.system.ssh import LOCAL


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
@click.option(
    "--force",
    is_flag=True,
    help="Go on if hosts lack packages, keys or mounts, and list those as left to do.",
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
    force: bool,
    key: bytes,
) -> int:
    """Restore a cluster from a backup: its files and databases are copied to every host by ssh.

    Run it on one of the new hosts, where no daemon runs yet. All hosts are checked before any is changed.
    Replaced files are kept below /var/lib/ctdb. Nothing is started: the command lists what is left to do.
    """
    paths = Paths.from_environment(os.environ)
    addresses = [each.strip() for each in nodes.split(",")] if nodes else []
    with cluster_restore.unpack(file, paths, key) as (unpacked, scratch):
        mapping, parts = cluster_restore.remap(unpacked, addresses, words, paths)
        chosen = cluster_restore.select_nodes(parts, this_node)
        targets = {part.node.number: LOCAL if this_node is not None else part.node.address for part in chosen}
        cluster_restore.check_hosts(chosen, targets, overwrite)
        document = cluster_restore.read_desired_state(unpacked)
        lacks = restored_hosts.check(chosen, targets, document, paths, has_secrets=bool(key), force=force)
        hosts = ", ".join(f"node {part.node.number} on {part.node.address}" for part in chosen)
        session.confirm(f"the cluster of {creation_time(unpacked.manifest)} is restored: {hosts}")
        cluster_restore.bring_up_to_date(unpacked)
        # Nodes that are restored one by one have to get the same database.
        if this_node is None:
            cluster_restore.record_restore(unpacked, chosen[-1].node.number, current_author())
        replaced_disks = cluster_restore.replaced_disks(unpacked)
        rows = []
        for part in chosen:
            session.progress(f"node {part.node.number} is restored")
            row = cluster_restore.install_node(part, targets[part.node.number], unpacked, overwrite, scratch)
            rows.append(row | {"to_do": [*lacks[part.node.number], *row["to_do"]]})
    to_do = [*replaced_disks, *cluster_restore.remaining_steps(unpacked, mapping, parts, has_key=bool(key))]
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
    with cluster_restore.unpack(file, paths, key) as (unpacked, _scratch):
        known = {each.name for each, _path in unpacked.databases}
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
        warnings = [cluster_restore.ACCESS_IS_BACK]
        with session.cluster() as cluster:
            for name in names:
                warnings += cluster_restore.restore_database(cluster, unpacked, name)
    session.done(f"{', '.join(names)}: as of {timestamp}", databases=names)
    for each in dict.fromkeys(warnings):
        print_note(f"warning: {each}")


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

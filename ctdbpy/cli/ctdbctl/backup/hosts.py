# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl backup node-files` and `node-install`: what `create` and `restore` run on each host.

They run over ssh. That is the only channel that carries files with secrets between hosts.
"""

from __future__ import annotations

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, replace
from typing import IO

import click

from ctdbpy.admin.backup.collection import collect_files
from ctdbpy.admin.backup.creation import NodePart, read_part, write_part
from ctdbpy.admin.backup.installation import find_restore_obstacle, install
from ctdbpy.admin.backup.manifest import DamagedBackup, NodeEntry
from ctdbpy.admin.ssh import QUERY_TIMEOUT_S, memory_file, run_ctdbctl
from ctdbpy.cli.ctdbctl.backup.group import backup
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.config.configuration import load
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.nodes import ConfiguredNode
from ctdbpy.errors import ClientError, ConfigError


@backup.command("node-files", hidden=True)
@click.argument("number", type=click.IntRange(0))
@click.option("--secrets", is_flag=True)
def node_files(number: int, secrets: bool) -> None:
    """Write the files of this node to standard output, for `create` on another node."""
    paths = Paths.from_environment(os.environ)
    nodes = str(paths.cluster)
    try:
        configuration = load(paths)
    except ConfigError:
        persistent = paths.persistent  # The error is reported when the files are collected.
    else:
        persistent = configuration.paths.persistent
        if configuration.cluster is None:
            nodes = configuration.paths.nodes
    source = nodes if nodes.startswith("!") else os.path.realpath(nodes)
    files, missing = collect_files(paths, secrets=secrets)
    node = NodeEntry(number, "", "", str(persistent), source)
    write_part(sys.stdout.buffer, NodePart(node, files, missing))


@backup.command("node-install", hidden=True)
@click.option(
    "--look",
    metavar="DIRECTORY",
    help="Only report why this host cannot be restored, with its databases in DIRECTORY.",
)
@click.option("--overwrite", is_flag=True)
def node_install(look: str | None, overwrite: bool) -> None:
    """Install the node that standard input describes on this host, for `restore` on another host."""
    paths = Paths.from_environment(os.environ)
    if look is not None:
        click.echo(json.dumps({"problem": find_restore_obstacle(paths, look, overwrite=overwrite)}))
        return
    try:
        result = install(sys.stdin.buffer, paths, overwrite=overwrite)
    except OSError as error:
        raise ClientError(f"cannot write '{error.filename}': {error.strerror}") from error
    click.echo(json.dumps(asdict(result)))


# -- asking hosts -------------------------------------------------------------------------------------


def fetch_parts(
    session: Session, nodes: list[ConfiguredNode], *, secrets: bool
) -> tuple[list[NodePart], list[str]]:
    """Fetch the files of all nodes at the same time.

    Returns a part for each node, and texts about what is missing. A node that sends nothing has a part
    without files.
    """

    def fetch(node: ConfiguredNode) -> NodePart | ClientError:
        args = ["backup", "node-files", str(node.pnn), *(["--secrets"] if secrets else [])]
        try:
            with memory_file() as answer:
                run_ctdbctl(node.address, args, stdout=answer, timeout_s=QUERY_TIMEOUT_S)
                answer.seek(0)
                part = _read(answer)
        except ClientError as error:
            return error
        return replace(part, node=replace(part.node, address=node.address, name=node.name))

    session.progress(f"{len(nodes)} nodes have sent their files")
    with ThreadPoolExecutor(len(nodes)) as pool:
        answers = list(pool.map(fetch, nodes))
    parts, missing = [], []
    for node, answer in zip(nodes, answers, strict=True):
        if isinstance(answer, ClientError):
            missing.append(f"files of node {node.pnn}: {answer}")
            parts.append(NodePart(NodeEntry(node.pnn, node.address, node.name, "/", "/"), ()))
        else:
            parts.append(answer)
    return parts, missing


def _read(answer: IO[bytes]) -> NodePart:
    try:
        return read_part(answer)
    except DamagedBackup as error:
        raise ClientError(
            f"cannot read what it sends: {error}; does a login there print something?"
        ) from error

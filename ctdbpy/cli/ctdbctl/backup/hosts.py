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

from ctdbpy.admin.backup.collection import belongings
from ctdbpy.admin.backup.creation import NodePart, read_part, write_part
from ctdbpy.admin.backup.installation import install, why_not_free
from ctdbpy.admin.backup.manifest import BackedNode, Damaged
from ctdbpy.cli.ctdbctl.backup.group import backup
from ctdbpy.cli.ctdbctl.framework.other_hosts import LOOK_LIMIT_S, in_memory, run_there
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.config.configuration import load
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.nodes import NodeAddress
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
    found, missing = belongings(paths, secrets=secrets)
    node = BackedNode(number, "", "", str(persistent), source)
    write_part(sys.stdout.buffer, NodePart(node, found, missing))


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
        click.echo(json.dumps({"problem": why_not_free(paths, look, overwrite=overwrite)}))
        return
    try:
        done = install(sys.stdin.buffer, paths, overwrite=overwrite)
    except OSError as error:
        raise ClientError(f"cannot write '{error.filename}': {error.strerror}") from error
    click.echo(json.dumps(asdict(done)))


# -- asking hosts -------------------------------------------------------------------------------------


def fetch_parts(
    session: Session, nodes: list[NodeAddress], *, secrets: bool
) -> tuple[list[NodePart], list[str]]:
    """Fetch the files of all nodes at the same time.

    Returns a part for each node, and texts about what is missing. A node that sends nothing has a part
    without files.
    """

    def fetch(node: NodeAddress) -> NodePart | ClientError:
        words = ["backup", "node-files", str(node.pnn), *(["--secrets"] if secrets else [])]
        try:
            with in_memory() as answer:
                run_there(node.address, words, stdout=answer, limit_s=LOOK_LIMIT_S)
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
            parts.append(NodePart(BackedNode(node.pnn, node.address, node.name, "/", "/"), ()))
        else:
            parts.append(answer)
    return parts, missing


def _read(answer: IO[bytes]) -> NodePart:
    try:
        return read_part(answer)
    except Damaged as error:
        raise ClientError(
            f"cannot read what it sends: {error}; does a login there print something?"
        ) from error

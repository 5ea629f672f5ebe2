# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl node exec`, `push`, `reload` and `port-free`: commands about the hosts, not only the daemons."""

from __future__ import annotations

import os
import shlex
import socket
import sys
from collections.abc import Mapping
from pathlib import Path

import click

from ctdbpy.admin.commands import daemons
from ctdbpy.cli.ctdbctl.framework.commands import Answer, prints_result, wait_option, yes_option
from ctdbpy.cli.ctdbctl.framework.completers import complete_nodes
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.node.group import node as nodes
from ctdbpy.cli.ctdbctl.node.remote_command import RemoteCommand
from ctdbpy.client.connection import NoDaemon
from ctdbpy.client.names import no_such_node
from ctdbpy.client.targets import nodes_of
from ctdbpy.config.configuration import load
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.nodes import ConfiguredNode, load_nodes
from ctdbpy.errors import ClientError, ConfigError
from ctdbpy.system.ssh import Host, write_file_script
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.nodes import NodeEntry

_nodes_file_option = click.option(
    "-f", "--nodes-file", metavar="FILE", help="Use the nodes of this file, not those of the cluster."
)


@nodes.command("exec", context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@click.argument("which", metavar="NODES", shell_complete=complete_nodes)
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@click.option("-p", "--parallel", is_flag=True, help="Run it on all nodes at the same time.")
@click.option("-q", "--quiet", is_flag=True, help="Do not print which node an output comes from.")
@click.option("-c", "--here", is_flag=True, help="Run it in the same directory on each node.")
@click.option(
    "-t",
    "--limit",
    "limit_s",
    metavar="SECONDS",
    type=click.FloatRange(0, min_open=True),
    help="Wait no longer than this for each node's command.",
)
@_nodes_file_option
@click.pass_obj
def exec_(
    session: Session,
    which: str,
    command: tuple[str, ...],
    parallel: bool,
    quiet: bool,
    here: bool,
    limit_s: float | None,
    nodes_file: str | None,
) -> int:
    """Run a command on NODES: all, any, ok, con, or numbers and names such as 0,2-4 or alpha,beta.

    The exit code is that of the last node where the command failed. 255 means that a node was not reached,
    124 that the command did not finish within --limit. It may still run there.
    """
    line = " ".join(command) if len(command) == 1 else shlex.join(command)
    if here:
        line = f"cd {shlex.quote(os.getcwd())} && {line}"
    runs = [RemoteCommand(pnn, address, line) for pnn, address in select_hosts(session, which, nodes_file)]
    show_headers = not quiet and len(runs) > 1
    if parallel:
        for run in runs:
            run.start(capture=True)
    code = 0
    for run in runs:
        if not parallel:
            if show_headers and not session.as_json:
                sys.stderr.write(f"\n>> NODE: {run.address} <<\n")
                sys.stderr.flush()
            run.start(capture=session.as_json)
        code = run.wait(limit_s) or code
        if parallel and not session.as_json:
            _print_output(run, show_headers)
    if session.as_json:
        session.show({"nodes": [_result(run) for run in runs]})
    return code


@nodes.command("push")
@click.argument("which", metavar="NODES", shell_complete=complete_nodes)
@click.argument("files", nargs=-1, required=True, type=click.Path(exists=True, dir_okay=False))
@_nodes_file_option
@yes_option
@click.pass_obj
def push(session: Session, which: str, files: tuple[str, ...], nodes_file: str | None) -> None:
    """Copy files of this host to the same paths on NODES, each atomically."""
    hosts = select_hosts(session, which, nodes_file)
    paths = [os.path.abspath(each) for each in files]
    session.confirm(f"{', '.join(paths)} are replaced on {len(hosts)} nodes")
    for pnn, address in hosts:
        for path in paths:
            script = write_file_script(Path(path), os.stat(path).st_mode & 0o7777)
            try:
                with open(path, "rb") as file:
                    Host.for_terminal(address, has_input=True).run(script, file, timeout_s=None)
            except ClientError as error:
                raise ClientError(f"cannot copy '{path}' to node {pnn}: {error}") from None
    session.done(f"{len(paths)} files are on {len(hosts)} nodes", nodes=[pnn for pnn, _address in hosts])


def _print_output(run: RemoteCommand, show_headers: bool) -> None:
    for name, stream in (("out", sys.stdout), ("err", sys.stderr)):
        for line in run.output[name].decode(errors="replace").splitlines():
            stream.write(f"[{run.address}] {line}\n" if show_headers else f"{line}\n")


def _result(run: RemoteCommand) -> Answer:
    return {
        "pnn": run.pnn,
        "address": run.address,
        "exit_code": run.exit_code,
        "output": run.output["out"].decode(errors="replace"),
        "errors": run.output["err"].decode(errors="replace"),
    }


def select_hosts(session: Session, which: str, nodes_file: str | None) -> list[tuple[int, str]]:
    """Number and address of each node that NODES names, from the daemon, the configuration or a file."""
    if nodes_file is None and which in ("ok", "healthy", "con", "connected", "any"):
        with session.connect() as connection:
            entries = nodes_of(connection)
        fit = [each for each in entries if _matches(each, which)]
        if not fit:
            raise ClientError(f"cannot run it: no node is {which}")
        return [(each.pnn, each.address.host) for each in (fit[:1] if which == "any" else fit)]
    listed = _cluster_nodes(session) if nodes_file is None else load_nodes(nodes_file)
    known = {each.pnn: each.address for each in listed if not each.deleted}
    if which == "all":
        return list(known.items())
    names = session.names or {each.pnn: each.name for each in listed if each.name}
    numbers = _parse_node_list(which, names)
    for pnn in numbers:
        if pnn not in known:
            raise no_such_node(pnn, known, names)
    return [(pnn, known[pnn]) for pnn in numbers]


def _matches(node: NodeEntry, which: str) -> bool:
    return not node.flags & NodeFlag.DISCONNECTED if which in ("con", "connected") else not node.flags


def _cluster_nodes(session: Session) -> list[ConfiguredNode]:
    """The nodes, from the daemon. If none runs, from this host's configuration."""
    try:
        with session.connect() as connection:
            return [ConfiguredNode(each.pnn, each.address.host) for each in nodes_of(connection)]
    except NoDaemon:
        return list(_configured_nodes())


def _parse_node_list(text: str, names: Mapping[int, str]) -> list[int]:
    by_name = {name.lower(): pnn for pnn, name in names.items()}
    numbers: list[int] = []
    for part in text.split(","):
        if part.lower() in by_name:
            numbers.append(by_name[part.lower()])
            continue
        first, dash, last = part.partition("-")
        if not first.isdecimal() or (dash and not last.isdecimal()):
            raise click.BadParameter(
                f"{part!r} is neither the number nor the name of a node", param_hint="NODES"
            )
        numbers += range(int(first), int(last if dash else first) + 1)
    return numbers


def _configured_nodes() -> tuple[ConfiguredNode, ...]:
    paths = Paths.from_environment(os.environ)
    try:
        return load(paths).nodes
    except ConfigError:
        return load_nodes(paths.nodes)


# -- the nodes file ---------------------------------------------------------------------------------


@nodes.command("file")
@prints_result
def file(_session: Session) -> Answer:
    """Show the nodes as this host's configuration has them, without asking the daemon."""
    return {
        "nodes": [
            {"pnn": each.pnn, **({"name": each.name} if each.name else {}), "address": each.address}
            for each in _configured_nodes()
            if not each.deleted
        ]
    }


@nodes.command("reload")
@supports_api
@yes_option
@wait_option
@click.pass_obj
def reload(session: Session) -> None:
    """Have all nodes read the nodes file again, after checking that it is the same everywhere."""
    found = session.run(daemons.reload, dry_run=True)
    if found.changes:
        session.confirm("; ".join(found.changes))
        found = session.run(daemons.reload)
    session.show_result(found)


@nodes.command("port-free")
@click.argument("port", type=click.IntRange(1, 65535))
@click.pass_obj
def port_free(session: Session, port: int) -> int:
    """Check whether a TCP port of this host is free. The exit code is 1 if a program listens on it."""
    with socket.socket() as probe:
        try:
            probe.bind(("0.0.0.0", port))
            reason = None
        except OSError as error:
            reason = error.strerror
    session.show({"port": port, "is_free": reason is None, "reason": reason})
    return int(reason is not None)

# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl node exec`, `push`, `reload` and `port-free`: commands about the hosts, not only the daemons.

Commands are run as upstream's onnode runs them: by ssh, or by the program that ONNODE_SSH names. Its
arguments are -n, an address and the command. Only this host needs no ssh.
"""

from __future__ import annotations

import os
import shlex
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Mapping
from typing import IO, Final

import click

from ctdbpy.admin.commands import daemons
from ctdbpy.admin.commands.targets import nodes_of
from ctdbpy.cli.ctdbctl.framework.commands import Answer, prints_result, wait_option, yes_option
from ctdbpy.cli.ctdbctl.framework.completers import complete_nodes
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.node.group import node as nodes
from ctdbpy.client.connection import NoDaemon
from ctdbpy.client.names import no_such_node
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.nodes import ConfiguredNode, load_nodes
from ctdbpy.errors import ClientError, ConfigError
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.structures import NodeEntry

#: ssh exits with this code if it did not reach the host. The command itself has not run then.
_EXIT_UNREACHABLE: Final = 255
#: The exit code for a command that timed out, as in timeout(1).
_EXIT_TIMEOUT: Final = 124
#: How long to keep reading output after the command exits, if there is a timeout.
_READ_TIMEOUT_S: Final = 1.0
#: Options for ssh. It then notices within seconds that a host is off, or fails during the command.
_KEEPALIVE_OPTIONS: Final = ("-o", "ConnectTimeout=10", "-o", "ServerAliveInterval=5")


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
@click.option(
    "-f", "--nodes-file", metavar="FILE", help="Use the nodes of this file, not those of the cluster."
)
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
        ended = run.wait(limit_s)
        code = ended or code
        if parallel and not session.as_json:
            run.tell(show_headers)
    if session.as_json:
        session.show({"nodes": [run.answer() for run in runs]})
    return code


@nodes.command("push")
@click.argument("which", metavar="NODES", shell_complete=complete_nodes)
@click.argument("files", nargs=-1, required=True, type=click.Path(exists=True, dir_okay=False))
@click.option(
    "-f", "--nodes-file", metavar="FILE", help="Use the nodes of this file, not those of the cluster."
)
@yes_option
@click.pass_obj
def push(session: Session, which: str, files: tuple[str, ...], nodes_file: str | None) -> None:
    """Copy files of this host to the same paths on NODES, each atomically."""
    hosts = select_hosts(session, which, nodes_file)
    paths = [os.path.abspath(each) for each in files]
    session.confirm(f"{', '.join(paths)} are replaced on {len(hosts)} nodes")
    for pnn, address in hosts:
        for path in paths:
            _push(pnn, address, path)
    session.done(f"{len(paths)} files are on {len(hosts)} nodes", nodes=[pnn for pnn, _address in hosts])


def _push(pnn: int, address: str, path: str) -> None:
    part, mode = shlex.quote(f"{path}.{os.getpid()}.part"), os.stat(path).st_mode & 0o7777
    directory = shlex.quote(os.path.dirname(path))
    # Sync the file before it gets its name, and the directory afterwards: the power may fail at any moment.
    line = (
        f"umask 077 && cat >{part} && chmod {mode:o} {part} && sync {part}"
        f" && mv -f {part} {shlex.quote(path)} && sync {directory}"
    )
    with open(path, "rb") as file:
        done = _carry(_shell_argv(address, line), stdin=file, pnn=pnn)
    if done.returncode:
        said = done.stderr.decode(errors="replace").strip()
        raise ClientError(f"cannot copy '{path}' to node {pnn}: {said or f'status {done.returncode}'}")


def _carry(argv: list[str], *, stdin: IO[bytes], pnn: int) -> subprocess.CompletedProcess[bytes]:
    try:
        return subprocess.run(argv, stdin=stdin, capture_output=True, check=False)
    except OSError as error:
        raise ClientError(f"cannot reach node {pnn}: '{argv[0]}': {error.strerror}") from error


def _shell_argv(address: str, line: str, *options: str) -> list[str]:
    """The command that runs a line of shell on the host with this address."""
    carrier = _ssh_program()
    if carrier == ["ssh", *_KEEPALIVE_OPTIONS] and is_local_address(address):
        # As with ssh, it begins in the home directory.
        return ["sh", "-c", f"cd && {line}"]
    return [*carrier, *options, address, line]


def _ssh_program() -> list[str]:
    carrier = shlex.split(os.environ.get("ONNODE_SSH") or "ssh")
    return [*carrier, *_KEEPALIVE_OPTIONS] if carrier == ["ssh"] else carrier


def ssh_argv() -> list[str]:
    """The command that logs in on another host without asking for a password. Append address and command."""
    carrier = _ssh_program()
    return [*carrier, "-o", "BatchMode=yes"] if carrier == ["ssh", *_KEEPALIVE_OPTIONS] else carrier


class RemoteCommand:
    """A command on one node."""

    def __init__(self, pnn: int, address: str, line: str) -> None:
        self.pnn = pnn
        self.address = address
        self._argv = _shell_argv(address, line, "-n")
        self._process: subprocess.Popen[bytes] | None = None
        self._readers: list[threading.Thread] = []
        self._output: dict[str, bytes] = {"out": b"", "err": b""}
        self._code = 0
        self._started_s = 0.0

    def start(self, *, capture: bool) -> None:
        pipe = subprocess.PIPE if capture else None
        self._started_s = time.monotonic()
        try:
            self._process = subprocess.Popen(self._argv, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe)
        except OSError as error:
            raise ClientError(
                f"cannot run a command on node {self.pnn}: '{self._argv[0]}': {error.strerror}"
            ) from error
        for name, stream in (("out", self._process.stdout), ("err", self._process.stderr)):
            if stream is not None:
                # Each pipe has a thread that reads it, so that no node waits because its pipe is full.
                reader = threading.Thread(target=self._read, args=(name, stream), daemon=True)
                reader.start()
                self._readers.append(reader)

    def _read(self, name: str, stream: IO[bytes]) -> None:
        with stream:
            self._output[name] = stream.read()

    def wait(self, timeout_s: float | None) -> int:
        """Wait for the command to exit, at most `timeout_s` from its start. Returns its exit code."""
        assert self._process is not None
        timed_out = False
        try:
            rest_s = None if timeout_s is None else max(0.0, self._started_s + timeout_s - time.monotonic())
            code = self._process.wait(rest_s)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
            timed_out, code = True, _EXIT_TIMEOUT
        for reader in self._readers:
            # A background child of the command may keep the pipe open.
            reader.join(None if timeout_s is None else _READ_TIMEOUT_S)
        if timed_out:
            text = f"the command did not end within {timeout_s:g} s\n"
            if self._readers:
                self._output["err"] += text.encode()
            else:
                sys.stderr.write(text)
        self._code = code if code >= 0 else _EXIT_UNREACHABLE
        return self._code

    def tell(self, show_headers: bool) -> None:
        for name, stream in (("out", sys.stdout), ("err", sys.stderr)):
            for line in self._output[name].decode(errors="replace").splitlines():
                stream.write(f"[{self.address}] {line}\n" if show_headers else f"{line}\n")

    def answer(self) -> Answer:
        return {
            "pnn": self.pnn,
            "address": self.address,
            "exit_code": self._code,
            "output": self._output["out"].decode(errors="replace"),
            "errors": self._output["err"].decode(errors="replace"),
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
    from ctdbpy.config.configuration import load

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

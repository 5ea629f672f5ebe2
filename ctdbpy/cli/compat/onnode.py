# SPDX-License-Identifier: GPL-3.0-or-later
"""The program `onnode`, for scripts that were written for upstream's. People use `ctdbctl node exec`.

Upstream's own tests of `onnode` check it (docs/internals/upstream-tests.md).
"""

from __future__ import annotations

import getopt
import os
import subprocess
import sys
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.cli.compat.ctdb.nodes_file import configured_nodes, nodes_path
from ctdbpy.config.parsing.files import decode_text
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError, CtdbpyError, ProgramError
from ctdbpy.programs import run_program
from ctdbpy.system.ssh import Host

_USAGE: Final = """\
Usage: onnode [OPTION] ... <NODES> <COMMAND> ...
    -c       run it in the same directory on each node
    -f FILE  read the nodes from there
    -i       leave standard input open
    -n       NODES may have host names
    -p       run it on all nodes at the same time
    -P       copy files to the nodes by rsync, and run nothing
    -q       do not print which node an output comes from
    -v       print that even for a single node
    NODES    all, any, ok (healthy), con (connected), act (active), a number, a range such as 1-3,
             or a list with commas
"""
_DELETED: Final = ""
_STATES: Final = ("ok", "healthy", "con", "connected", "act", "active")
_KEYWORDS: Final = ("all", "any", *_STATES)


class _Failed(Exception):
    """Exit with code 1 and this message. Without a message it prints the usage."""


@dataclass(frozen=True, slots=True)
class _Options:
    flags: frozenset[str]
    nodes_file: str
    nodespec: str
    command: tuple[str, ...]

    def has(self, letter: str) -> bool:
        return f"-{letter}" in self.flags


def start() -> int:
    """The program's entry point."""
    return main(sys.argv[1:])


def main(argv: Sequence[str]) -> int:
    """Run a command on nodes. Returns its exit code on the last node where it failed."""
    try:
        options = _parse(argv)
        nodes = _select(options)
        return _push_all(options, nodes) if options.has("P") else _run_all(options, nodes)
    except _Failed as failed:
        sys.stdout.flush()
        sys.stderr.write(f"{failed}\n" if str(failed) else _USAGE)
        return 1


def _parse(argv: Sequence[str]) -> _Options:
    try:
        found, words = getopt.getopt(list(argv), "cf:hnpqvPi?")
    except getopt.GetoptError:
        raise _Failed from None
    options = dict(found)
    if len(words) < 2 or "-h" in options or "-?" in options:
        raise _Failed
    return _Options(frozenset(options), options.get("-f", ""), words[0], tuple(words[1:]))


# -- nodes --------------------------------------------------------------------------------------------


def _base() -> Path:
    return Path(os.environ.get("CTDB_BASE") or "/etc/ctdb")


def _read_nodes(options: _Options) -> list[str]:
    """The addresses of the nodes by number. A deleted node has an empty one."""
    path = Path(options.nodes_file or _base() / "nodes")
    if options.nodes_file and not path.exists() and not path.is_absolute():
        path = _base() / path
    try:
        if not options.nodes_file and _has_nodes_elsewhere(path):
            return [_DELETED if node.deleted else node.address for node in configured_nodes()]
        lines = decode_text(path.read_bytes(), str(path)).splitlines()
    except CtdbpyError as error:
        raise _Failed(f"onnode: {error}") from None
    except OSError:
        raise _Failed(f'onnode: unable to open nodes file  "{path}"') from None
    # The daemon gives an empty line no number. If it had one here, commands would run on the wrong node.
    return ["".join(line.split("#", 1)[0].split()) for line in lines if line.strip()]


def _has_nodes_elsewhere(nodes: Path) -> bool:
    """True if the daemon takes its nodes from the cluster file or from `nodes list`, not from this file."""
    paths = Paths.from_environment(os.environ)
    return (paths.cluster.exists() and paths.nodes == str(nodes)) or nodes_path() != str(nodes)


def _select(options: _Options) -> list[str]:
    nodes = _read_nodes(options)
    selected: list[str] = []
    for word in _expand_nodespec(options):
        if word == "all":
            selected += [node for node in nodes if node != _DELETED]
        elif word == "any":
            selected.append(_first_responding(nodes))
        elif word in _STATES:
            selected += [_node_address(nodes, pnn) for pnn in _pnns_by_status(word)]
        elif word.isdecimal() and len(word) <= 3:
            selected.append(_node_address(nodes, int(word)))
        else:
            selected.append(word)
    return selected


def _expand_nodespec(options: _Options) -> list[str]:
    """The parts of NODES, with ranges as single numbers. Raises _Failed if a part is not valid."""
    words: list[str] = []
    for part in options.nodespec.split(","):
        first, dash, last = part.partition("-")
        if dash and first.isdecimal() and last.isdecimal():
            words += [str(number) for number in range(int(first), int(last) + 1)]
        elif part in _KEYWORDS or part.isdecimal() or options.has("n"):
            words.append(part)
        else:
            raise _Failed(f"Invalid <nodespec>\n\n{_USAGE.rstrip()}")
    return words


def _node_address(nodes: list[str], number: int) -> str:
    if number >= len(nodes) or nodes[number] == _DELETED:
        raise _Failed(f'onnode: "node {number}" does not exist')
    return nodes[number]


def _pnns_by_status(state: str) -> list[int]:
    """The nodes in one of _STATES, as `ctdb status` prints them."""
    try:
        result = run_program(["ctdb", "-X", "status"], timeout_s=None)
    except ProgramError as error:
        raise _Failed(f"onnode: unable to get status of CTDB nodes\nctdb: {error.reason}") from None
    output = result.output
    if result.status:
        raise _Failed(f"onnode: unable to get status of CTDB nodes\n{(output + result.errors).rstrip()}")
    found = []
    header, *lines = output.splitlines() or [""]
    for line in lines:
        _empty, pnn, _address, *bits = line.split("|")
        if state in ("con", "connected"):
            bits = bits[:1]
        elif state in ("act", "active"):
            bits = [bit for name, bit in zip(header.split("|")[3:], bits, strict=False) if name == "Inactive"]
        if "1" not in bits:
            found.append(int(pnn))
    return found


def _first_responding(nodes: list[str]) -> str:
    """The first node whose daemon answers."""
    runs = [_start(_ssh_program(), node, "ctdb pnn", merged=True) for node in nodes if node != _DELETED]
    output = [run.communicate()[0].decode(errors="replace") for run in runs]
    for line in "\n".join(output).splitlines():
        if line.isdecimal():
            return _node_address(nodes, int(line))
    raise _Failed("onnode: no node answers")


# -- running ------------------------------------------------------------------------------------------


def _ssh_program() -> str:
    """The program that reaches other nodes, or "" for ssh."""
    conf = _base() / "onnode.conf"
    program = os.environ.get("ONNODE_SSH") or ""
    if os.access(conf, os.R_OK):
        script = '. "$0"; printf %s "$ONNODE_SSH"'
        result = run_program(["sh", "-c", script, conf], timeout_s=None)
        print(result.errors, end="", file=sys.stderr)
        program = result.output
    return program


def _start(
    ssh: str, node: str, command: str, *, merged: bool = False, has_input: bool = False
) -> subprocess.Popen[bytes]:
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT} if merged else {}
    try:
        return Host.for_terminal(node, has_input=has_input, program=ssh).start(command, **output)
    except ClientError as error:
        raise _Failed(f"onnode: {error}") from None


def _run_all(options: _Options, nodes: list[str]) -> int:
    command = " ".join(options.command)
    if options.has("c"):
        command = f"cd {os.getcwd()} && {command}"
    ssh = _ssh_program()
    is_verbose = _is_verbose(options, nodes)
    if options.has("p"):
        return _run_parallel(ssh, nodes, command, is_verbose=is_verbose)
    code = 0
    for node in nodes:
        _print_header(node, is_verbose)
        code = _start(ssh, node, command, has_input=options.has("i")).wait() or code
    return code


def _run_parallel(ssh: str, nodes: list[str], command: str, *, is_verbose: bool) -> int:
    runs = [(node, _start(ssh, node, command, merged=is_verbose)) for node in nodes]
    readers = []
    if is_verbose:
        for node, run in runs:
            reader = threading.Thread(target=_relay_output, args=(node, run), daemon=True)
            reader.start()
            readers.append(reader)
    code = 0
    for _node, run in runs:
        code = run.wait() or code
    for reader in readers:
        reader.join()
    return code


def _relay_output(node: str, run: subprocess.Popen[bytes]) -> None:
    """Print the command's output, with the node before each line."""
    assert run.stdout is not None
    for line in run.stdout:
        sys.stdout.buffer.write(b"[" + node.encode() + b"] " + line)
        sys.stdout.buffer.flush()


def _push_all(options: _Options, nodes: list[str]) -> int:
    environ = dict(os.environ)
    if environ.get("ONNODE_SSH"):
        environ["RSYNC_RSH"] = environ["ONNODE_SSH"]
    is_verbose = _is_verbose(options, nodes)
    code = 0
    for node in nodes:
        _print_header(node, is_verbose)
        for name in options.command:
            path = os.path.join(os.getcwd(), name)
            if is_verbose:
                print(f"Pushing {name}", flush=True)
            argv = ["rsync", path, f"[{node}]:{path}"]
            code = run_program(argv, timeout_s=None, environ=environ, uses_terminal=True).status or code
    return code


def _is_verbose(options: _Options, nodes: list[str]) -> bool:
    return not options.has("q") and (options.has("v") or len(nodes) > 1)


def _print_header(node: str, is_verbose: bool) -> None:
    if is_verbose:
        sys.stdout.flush()
        sys.stderr.write(f"\n>> NODE: {node} <<\n")
        sys.stderr.flush()


if __name__ == "__main__":
    sys.exit(start())

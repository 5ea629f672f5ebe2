# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster init`: create a cluster from unconfigured hosts.

It prompts, inspects all hosts and shows the files before it changes anything. This host gets its files first
and its "unfinished" marker is removed last, so an interrupted run can always be repeated here.
"""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import click

from ctdbpy.admin.bootstrap.host_facts import collect_report
from ctdbpy.admin.bootstrap.plan import SOURCE, InitAnswers, NewNode, cluster_file, strip_location
from ctdbpy.admin.bootstrap.setup import (
    UNCHANGED_PREFIX,
    check_all,
    collect_reports,
    names_of,
    raise_on_problems,
    request_all,
)
from ctdbpy.admin.checks.pause_tolerance import PROPOSED_TOLERANCE_S
from ctdbpy.admin.commands.answers import to_json_data
from ctdbpy.admin.commands.cluster import verdict_of
from ctdbpy.admin.health.link_security import security_notes
from ctdbpy.admin.health.snapshot import collect as look_at_cluster
from ctdbpy.admin.health.verdict import evaluate
from ctdbpy.cli.ctdbctl.cluster.group import cluster
from ctdbpy.cli.ctdbctl.cluster.questions import InitOptions, Questions
from ctdbpy.cli.ctdbctl.framework.commands import Answer, LegacyNOption, wait_option, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.framework.tables import format_findings
from ctdbpy.client.connection import Connection, TimeUp
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.quorum import profiles_of
from ctdbpy.config.key_file import read_keys
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ClusterFile, ClusterNode
from ctdbpy.config.schema.cluster_file import RawSetting as Setting
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.config.yaml.writer import format_cluster
from ctdbpy.errors import ClientError, ConfigError
from ctdbpy.wire.cluster_keys import SECRET_BYTES, ClusterKey, keys_text, new_key
from ctdbpy.wire.link_security import LinkSecurity

_SAMBA_HINT: Final = (
    "Samba: docs/operations.md, 'First start', has the commands; on Debian it is in /usr/share/doc/ctdbpy"
)
_UNHEALTHY_HINT: Final = (
    "repair the above, then run 'ctdbctl cluster init' again: it waits until all nodes are healthy, and "
    "changes nothing else"
)
#: All nodes of a new cluster have its key.
_SECURE_SETTINGS: Final = (Setting("cluster", "link security", LinkSecurity.REQUIRE.value),)
#: A new cluster is healthy in seconds, unless something is wrong. Busy hosts may take longer.
_HEALTHY_TIMEOUT_S: Final = 60.0
_RETRY_PREFIX: Final = "cannot make the cluster; after the repair run 'ctdbctl cluster init' again: "


@dataclass(frozen=True, slots=True)
class ClusterSetup:
    """The configuration and keys to install on all hosts."""

    file: ClusterFile
    keys: tuple[ClusterKey, ...]
    key_source: str

    @property
    def text(self) -> str:
        return format_cluster(self.file)


@cluster.command("init")
@click.option(
    "--node",
    "nodes",
    multiple=True,
    metavar="NAME=ADDRESS",
    help="A node and its private address. Give this for every node, also for this host. The first is node 0.",
)
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="ADDRESS/BITS",
    help="A public address, which clients use. May be given several times; 'none' for none.",
)
@click.option(
    "--interface",
    "interfaces",
    multiple=True,
    metavar="NAME",
    help="The interface for public addresses. Default: on each host the one in their network.",
)
@click.option(
    "--lock",
    metavar="FILE",
    help="The cluster lock: a file on the cluster file system, '!PROGRAM ARGUMENTS', or 'none'.",
)
@click.option(
    "--quorum",
    type=click.Choice(["majority", "lock", "none"]),
    help="What nodes need in order to serve. Default: a majority, with two nodes the lock.",
)
@click.option(
    "--pause-tolerance",
    metavar="SECONDS",
    help="Pauses of hosts and network gaps up to this time cause no failover; a real failover takes that "
    f"much longer. Default: {PROPOSED_TOLERANCE_S} on virtual machines and bonds, else 0. Give some seconds "
    "if you will use power fencing.",
)
@click.option(
    "--storage-driver",
    metavar="DRIVER",
    help="Makes the file system release a lost node: cephfs, glusterfs, a program, or none. On a terminal, "
    "the one for this host's file system is proposed.",
)
@click.option("--key", metavar="FILE", help="Use the keys in this file. Default: a new key.")
@click.option(
    "-n",
    "--dry-run",
    cls=LegacyNOption,
    is_flag=True,
    help="Check the hosts and show the files, but change nothing.",
)
@yes_option
@wait_option
@click.pass_obj
def init(
    session: Session,
    nodes: tuple[str, ...],
    addresses: tuple[str, ...],
    interfaces: tuple[str, ...],
    lock: str | None,
    quorum: str | None,
    pause_tolerance: str | None,
    storage_driver: str | None,
    key: str | None,
    dry_run: bool,
) -> int:
    """Create a cluster: ask for its settings, check the hosts, configure and start them.

    Run it on one of the hosts, as root. Root must be able to log in on the others by ssh without a password,
    and ctdbpy must be installed on all. On a terminal the command prompts for missing options, with defaults
    detected on the hosts. With --yes, or without a terminal, it uses these defaults.

    Nothing is changed before all hosts are checked. If the command is interrupted later, run it again:
    without options it continues with the same answers. It refuses on a host that has a cluster.
    """
    paths = Paths.from_environment(os.environ)
    if os.geteuid() != 0 and not paths.test_mode:
        raise ClientError("cannot make a cluster: run this as root")
    own = collect_report(paths)
    if own.taken:
        raise ClientError(f"{UNCHANGED_PREFIX}this host cannot be in a new cluster: {own.taken}")
    options = InitOptions(nodes, addresses, interfaces, lock, quorum, key, pause_tolerance, storage_driver)
    questions = Questions(session, own, options)
    setup = _load_unfinished_setup(paths) if own.is_unfinished and options == InitOptions() else None
    try:
        if setup is None:
            setup = _prompt_for_setup(session, questions, paths)
        else:
            collect_reports(session, [NewNode(node.address, node.name) for node in setup.file.nodes])
        check_all(session, setup.file, [key.id for key in setup.keys])
    except (ClientError, ConfigError) as error:
        if questions.has_asked:
            error.args = (f"{error}\nafter the repair, the same answers again: {questions.command()}",)
        raise
    session.clear_progress()
    if dry_run:
        session.show(_describe_files(setup, paths), _format_files)
        return 0
    if not session.assume_yes:
        click.echo(_format_files(_describe_files(setup, paths)), err=True)
    session.confirm(f"these files are written on {names_of(setup.file.nodes)}, and ctdbpyd is started there")
    _install(session, setup)
    return _wait_and_report(session, setup)


def _load_unfinished_setup(paths: Paths) -> ClusterSetup | None:
    """Load the files that an unfinished run wrote on this host. None if it wrote none."""
    text, keys = read_text(paths.cluster), read_keys(paths.cluster_key)
    if text is None or not keys:
        return None
    click.echo("continuing an earlier run, with its answers", err=True)
    return ClusterSetup(read_cluster(text, SOURCE), keys, "of the earlier run")


def _prompt_for_setup(session: Session, questions: Questions, paths: Paths) -> ClusterSetup:
    """Prompt for all settings, and generate the files. Raises ClientError, ConfigError."""
    nodes = questions.nodes()
    if not any(is_local_address(node.address) for node in nodes):
        raise ClientError(
            f"{UNCHANGED_PREFIX}this host has none of the addresses "
            f"{', '.join(node.address for node in nodes)}; run this on one of the nodes, and name it, too: "
            "--node NAME=ADDRESS"
        )
    reports = collect_reports(session, nodes)
    answers = questions.answers(nodes, reports)
    _validate_quorum(answers, len(nodes))
    file = cluster_file(nodes, reports, answers, _SECURE_SETTINGS)
    try:
        read_cluster(format_cluster(file), SOURCE)
    except ConfigError as error:
        raise ClientError(
            UNCHANGED_PREFIX + "\n".join(map(strip_location, str(error).split("\n")))
        ) from error
    keys, source = _load_or_generate_keys(questions.key(), paths)
    return ClusterSetup(file, keys, source)


def _validate_quorum(answers: InitAnswers, count: int) -> None:
    if answers.quorum == "lock" and not answers.lock:
        raise ClientError(f"{UNCHANGED_PREFIX}quorum 'lock' needs a lock; name it with --lock")
    if count == 2 and not answers.lock and not answers.quorum:
        raise ClientError(
            f"{UNCHANGED_PREFIX}two nodes need a lock on the cluster file system, or both serve when they "
            "lose each other, and destroy data; name it with --lock FILE, or take a third node"
        )


def _load_or_generate_keys(source: str, paths: Paths) -> tuple[tuple[ClusterKey, ...], str]:
    """The cluster's keys, and where they come from. Raises ConfigError."""
    file = Path(source) if source else paths.cluster_key
    if keys := read_keys(file):
        return keys, f"from '{file}'"
    if source:
        raise ConfigError(f"cannot read '{file}': there is no such file")
    return (new_key((), time.time(), secrets.token_bytes(SECRET_BYTES)),), "new"


# -- the files ------------------------------------------------------------------------------------------


def _describe_files(setup: ClusterSetup, paths: Paths) -> Answer:
    return {
        "nodes": [node.name or node.address for node in setup.file.nodes],
        "cluster_file": {"path": str(paths.cluster), "text": setup.text},
        "key_file": {"path": str(paths.cluster_key), "keys": [key.id for key in setup.keys]},
        "key_source": setup.key_source,
    }


def _format_files(answer: Answer) -> str:
    file, keys = answer["cluster_file"], answer["key_file"]
    return (
        f"# {file['path']}, on {', '.join(answer['nodes'])}\n{file['text']}\n"
        f"# {keys['path']}, on the same hosts, for root only: key {', '.join(keys['keys'])} "
        f"({answer['key_source']})\n"
    )


# -- the changes ------------------------------------------------------------------------------------------


def _install(session: Session, setup: ClusterSetup) -> None:
    """Write the files, locally first, and start the daemons. Idempotent. Raises ClientError."""
    nodes = _this_host_last(setup.file.nodes)
    _make_lock_directory(setup.file.lock)
    for batch in (nodes[-1:], nodes[:-1]):
        session.progress(f"the files are on {names_of(batch)}")
        _run_step(batch, "store", text=setup.text, keys=keys_text(setup.keys))
    session.progress("the daemons have started")
    _run_step(nodes, "start")


def _make_lock_directory(lock: str) -> None:
    """Make the directory of a lock file. All nodes see it: `check_all` has verified that."""
    if lock.startswith("/"):
        try:
            Path(lock).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise ClientError(
                f"{UNCHANGED_PREFIX}cannot make '{error.filename}': {error.strerror}"
            ) from error


def _run_step(nodes: Sequence[ClusterNode], action: str, **params: object) -> None:
    answers = request_all(nodes, action, **params)
    raise_on_problems(
        nodes, [str(each) if isinstance(each, ClientError) else "" for each in answers], _RETRY_PREFIX
    )


def _this_host_last(nodes: Sequence[ClusterNode]) -> list[ClusterNode]:
    return sorted(nodes, key=lambda node: is_local_address(node.address))


def _wait_and_report(session: Session, setup: ClusterSetup) -> int:
    """Wait until the cluster is healthy, and show the verdict. Returns the exit code."""
    is_healthy = True
    with session.cluster() as running:
        running.limit_s = _HEALTHY_TIMEOUT_S
        if session.wait is not False:
            try:
                running.wait_healthy()
                running.until(
                    "all links are secure", lambda: not _link_security_notes(running.connection) or None
                )
            except TimeUp:
                is_healthy = False
        verdict = evaluate(look_at_cluster(running.connection))
        notes = _link_security_notes(running.connection)
    if is_healthy:
        nodes = _this_host_last(setup.file.nodes)
        for batch in (nodes[:-1], nodes[-1:]):
            _run_step(batch, "finish")
    to_do = [_SAMBA_HINT if is_healthy else _UNHEALTHY_HINT]
    answer = {
        "verdict": to_json_data(verdict_of(verdict)),
        "is_healthy": is_healthy,
        "notes": notes,
        "to_do": to_do,
    }
    session.show(answer, _format_result)
    return int(not is_healthy)


def _link_security_notes(connection: Connection) -> list[str]:
    """The steps that are still needed to keep out hosts without the key."""
    others = [pnn for pnn in connected(Cluster(connection).nodes()) if pnn != connection.pnn]
    return list(security_notes(profiles_of(connection), connection.pnn, others))


def _format_result(answer: Answer) -> str:
    verdict = answer["verdict"]
    text = format_findings(verdict["findings"]) or f"{verdict['text']}\n"
    text += "".join(f"{each}\n" for each in answer["notes"])
    return text + "".join(f"next: {each}\n" for each in answer["to_do"])

# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster init`: create a cluster from unconfigured hosts."""

from __future__ import annotations

import os
import shlex
import sys
from typing import Any, Final

import click

from ctdbpy.admin.bootstrap import host_sessions, second_addresses
from ctdbpy.admin.bootstrap import setup as bootstrap
from ctdbpy.admin.bootstrap.host_facts import collect_report
from ctdbpy.admin.bootstrap.host_steps import handle_request
from ctdbpy.admin.commands import shares
from ctdbpy.admin.commands.answers import to_json_data
from ctdbpy.admin.commands.cluster import verdict_of
from ctdbpy.cli.ctdbctl.cluster.group import cluster
from ctdbpy.cli.ctdbctl.cluster.questions import InitOptions, Questions
from ctdbpy.cli.ctdbctl.framework.commands import Answer, wait_option, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.cli.ctdbctl.framework.tables import format_findings
from ctdbpy.client.nodes import Cluster
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema import storage
from ctdbpy.diagnosis.health import snapshot
from ctdbpy.diagnosis.health.link_security import query_security_notes
from ctdbpy.diagnosis.health.verdict import evaluate
from ctdbpy.errors import ClientError, ConfigError
from ctdbpy.nas.kinds.share.model import check_share_name
from ctdbpy.servers.facts.directories import normalize
from ctdbpy.servers.storage.shared_directory import require_servable

_SHARE_HINT: Final = "'ctdbctl domain join' for the users of a domain, and 'ctdbctl share add' for a share"
_USERS_HINT: Final = "add users with 'ctdbctl user add'"
_UNHEALTHY_HINT: Final = (
    "repair the above, then run 'ctdbctl cluster init' again: it waits until all nodes are healthy, and "
    "changes nothing else"
)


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
    help="What nodes need in order to serve. Default: a majority; the lock for two without an arbiter.",
)
@click.option(
    "--arbiter",
    metavar="HOST[:PORT]",
    help="For two nodes: a third host, which only votes. It needs the package ctdbpy, and root's ssh login.",
)
@click.option(
    "--pause-tolerance",
    metavar="SECONDS",
    help="Pauses of hosts and network gaps up to this time cause no failover; a real failover takes that "
    "much longer, unless a fence device says that the host is off. Default: 10.",
)
@click.option(
    "--storage-driver",
    metavar="DRIVER",
    help=storage.OPTION_HELP,
)
@click.option(
    "--no-second-path",
    is_flag=True,
    help="Do not let links and heartbeats move to another network while the private one fails.",
)
@click.option(
    "--share",
    metavar="NAME=PATH",
    help="End with a first SMB share, as 'ctdbctl share add NAME PATH' makes it for local users.",
)
@click.option("--key", metavar="FILE", help="Use the keys in this file. Default: a new key.")
@click.option(
    "--dry-run",
    is_flag=True,
    help="Check the hosts and show the files, but change nothing.",
)
@yes_option
@wait_option
@click.pass_obj
def init(session: Session, /, dry_run: bool, share: str | None, **presets: Any) -> int:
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
    first_share = None if share is None else _parse_share(session, share)
    own = collect_report(paths)
    if own.taken:
        raise ClientError(f"{bootstrap.UNCHANGED_PREFIX}this host cannot be in a new cluster: {own.taken}")
    click.get_current_context().with_resource(host_sessions.reused())
    options = InitOptions(**presets)
    questions = Questions(session, own, options)
    setup = bootstrap.load_unfinished_setup(paths) if own.is_unfinished and options == InitOptions() else None
    try:
        if setup is None:
            hosts = questions.nodes()
            reports = bootstrap.collect_reports(hosts, session.progress)
            answers = questions.answers(hosts, reports)
            answers, note = bootstrap.add_storage_driver(hosts, answers, session.progress)
            path_note = ""
            if not options.no_second_path:
                answers, path_note = second_addresses.add_to_cluster(hosts, reports, answers)
            for each in filter(None, (note, path_note)):
                session.clear_progress()
                print_note(f"note: {each}")
            setup = bootstrap.plan_setup(paths, hosts, reports, answers, questions.key())
        else:
            click.echo("continuing an earlier run, with its answers", err=True)
            bootstrap.collect_reports(setup.file.nodes, session.progress)
        bootstrap.check_all(setup, session.progress, share_path=first_share[1] if first_share else "")
    except (ClientError, ConfigError) as error:
        if questions.has_asked:
            again = questions.command() + (f" --share {shlex.quote(share)}" if share else "")
            error.args = (f"{error}\nafter the repair, the same answers again: {again}",)
        raise
    session.clear_progress()
    if dry_run:
        session.show(_describe_files(setup, paths), _format_files, verbatim=True)
        return 0
    if not session.assume_yes:
        print_note(_format_files(_describe_files(setup, paths)))
    names = bootstrap.names_of(setup.file.nodes)
    session.confirm(f"these files are written on {names}, and ctdbpyd is started there")
    bootstrap.install(setup, paths, session.progress)
    return _wait_and_report(session, setup, first_share)


@cluster.command("new-host", hidden=True)
@click.option("--lines", is_flag=True, help="Answer a request for each line, until the input ends.")
def new_host(lines: bool) -> None:
    """Do a step of `cluster init`, `node add`, `node replace` or a restore on this host."""
    for request in sys.stdin.buffer if lines else [sys.stdin.buffer.read()]:
        click.echo(host_sessions.answer(request, handle_request))


def _parse_share(session: Session, text: str) -> tuple[str, str]:
    name, equals, path = text.partition("=")
    if not equals or session.wait is False:
        raise click.UsageError("--share needs NAME=PATH, and does not go with --no-wait")
    check_share_name(name)
    require_servable(path)
    return name, normalize(path)


def _add_share(running: Cluster, name: str, path: str) -> str:
    try:
        return shares.add(running, share=name, path=path).done
    except ClientError as error:
        raise ClientError(
            f"the cluster runs, but has no share yet (use 'ctdbctl share add'): {error}"
        ) from None


def _describe_files(setup: bootstrap.ClusterSetup, paths: Paths) -> Answer:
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


def _wait_and_report(session: Session, setup: bootstrap.ClusterSetup, share: tuple[str, str] | None) -> int:
    """Wait until the cluster is healthy, add the share, and show the verdict. Returns the exit code."""
    with session.cluster() as running:
        is_healthy = bootstrap.finish(setup, running, wait=session.wait is not False)
        added = [_add_share(running, *share)] if share and is_healthy else []
        verdict = evaluate(snapshot.collect(running.connection))
        notes = query_security_notes(running.connection)
    to_do = [_USERS_HINT if added else _SHARE_HINT if is_healthy else _UNHEALTHY_HINT]
    if share and not added:
        to_do.append(shlex.join(["ctdbctl", "share", "add", *share]))
    answer = {
        "verdict": to_json_data(verdict_of(verdict)),
        "is_healthy": is_healthy,
        "notes": [*notes, *added],
        "to_do": to_do,
    }
    session.show(answer, _format_result)
    return int(not is_healthy)


def _format_result(answer: Answer) -> str:
    verdict = answer["verdict"]
    text = f"{verdict['text']}\n" if verdict["level"] == "OK" else ""
    text += format_findings(verdict["findings"])
    text += "".join(f"{each}\n" for each in answer["notes"])
    return text + "".join(f"next: {each}\n" for each in answer["to_do"])

# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl node pid`, `uptime`, `role` and the like: commands about the daemon of a node, and its roles."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from typing import Final

import click

from ctdbpy.admin.commands import daemons
from ctdbpy.admin.commands import nodes as commands
from ctdbpy.cli.ctdbctl.framework import tables
from ctdbpy.cli.ctdbctl.framework.commands import NODE, Answer, node_argument, node_option, prints_result
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session, terminal_width
from ctdbpy.cli.ctdbctl.node.group import node as nodes
from ctdbpy.client.connection import TimeUp
from ctdbpy.client.targets import resolve_node
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.nodes import SrvidMessage
from ctdbpy.wire.srvids import SRVID_MEM_DUMP

_AGENT_NAMES: Final = ("ctdbpy-agent", "ctdbpy-job", "ctdbpy-service")


@nodes.command("pnn")
@supports_api
@prints_result
def pnn(session: Session) -> Answer:
    """Show this node's number."""
    return {"pnn": session.run(daemons.pid).node}


@nodes.command("uptime")
@supports_api
@node_argument
@prints_result
def uptime(session: Session, node: int | None) -> Answer:
    """Show when a node's daemon started, and its last recovery."""
    result = session.run(commands.uptime, node=node)
    return {
        "node": result.node,
        "now": _local_time(result.now_at),
        "started": _local_time(result.started_at),
        "last_recovery": _local_time(result.last_recovery_at),
        "last_recovery_seconds": result.last_recovery_seconds,
    }


@nodes.command("runstate")
@supports_api
@node_argument
@click.option("--is", "wanted", multiple=True, metavar="STATE", help="Exit with 1 unless it is one of these.")
@click.pass_obj
def runstate(session: Session, node: int | None, wanted: tuple[str, ...]) -> int:
    """Show the run state of a node's daemon: init, setup, first_recovery, startup, running, shutdown."""
    known = {each.name.lower() for each in RunState}
    for name in wanted:
        if name.lower() not in known:
            raise click.BadParameter(f"{name!r} is none of {', '.join(sorted(known))}")
    result = session.run(daemons.runstate, node=node)
    session.show(result)
    return int(bool(wanted) and result.run_state.lower() not in [name.lower() for name in wanted])


@nodes.command("process")
@supports_api
@click.argument("process", type=int)
@click.option("--srvid", type=str, metavar="NUMBER", help="Also check that it has registered this srvid.")
@node_option
@click.pass_obj
def process(session: Session, process: int, srvid: str | None, node: int | None) -> int:
    """Check whether the process with the id PROCESS is a client of the daemon. The exit code is 1 if not."""
    number = _parse_integer(srvid) if srvid is not None else 0
    result = session.run(daemons.process, process=process, srvid=number, node=node)
    session.show(result)
    return int(not result.exists)


@nodes.command("role")
@supports_api
@click.argument("words", nargs=-1, metavar="[NODE | leader on|off | lmaster on|off]")
@node_option
@click.pass_context
def role(context: click.Context, words: tuple[str, ...], node: int | None) -> None:
    """Show whether a node may be leader and lmaster, or change that until its daemon exits."""
    session: Session = context.obj
    match words:
        case ("leader" | "lmaster" as name, "on" | "off" as state):
            session.show_result(session.run(commands.set_role, role=name, allowed=state == "on", node=node))
            return
        case (word,):
            node = NODE.convert(word, None, context)
        case ():
            pass
        case _:
            raise click.UsageError("give a node, or a role (leader, lmaster) and on or off")
    session.show(session.run(commands.roles, node=node))


@nodes.command("memory")
@node_argument
@click.option("--recovery", is_flag=True, help="In JSON, `report` is that of the recovery component.")
@click.pass_obj
def memory(session: Session, node: int | None, recovery: bool) -> None:
    """Show how much memory a node's daemon and its helpers use. Run it on that node."""
    with session.cluster() as cluster:
        connection = cluster.connection
        number = resolve_node(connection, node)
        answer: Answer = {"node": number}
        if number == connection.pnn:
            answer["processes"] = _processes(connection.control(Control.GET_PID).status)
        if not recovery:
            answer["report"] = connection.ask(Control.DUMP_MEMORY, destnode=number)
        else:
            srvid = cluster.next_srvid()
            connection.listen(srvid)
            connection.message(number, SRVID_MEM_DUMP, SrvidMessage(connection.pnn, srvid).pack())
            reply = connection.message_to(srvid, timeout_s=connection.timeout_s)
            if reply is None:
                raise TimeUp(f"cannot get a memory report from node {number}: no answer in time")
            answer["report"] = reply.data.split(b"\0", 1)[0].decode(errors="replace")
    session.show(answer, _format_memory)


def _processes(pid: int) -> list[Answer]:
    """The daemon, the agent and their children, with their memory. Shared pages are divided (PSS)."""
    import psutil

    rows = []
    with suppress(psutil.Error):
        daemon = psutil.Process(pid)
        # By name, because the agent's children may have outlived it.
        others = [each for each in psutil.process_iter(["name"]) if each.info["name"] in _AGENT_NAMES]
        for each in dict.fromkeys([daemon, *daemon.children(recursive=True), *others]):
            with suppress(psutil.Error):
                words = [word for word in each.cmdline() if word.startswith("ctdbpy.")]
                name = words[0] if words else each.name()
                pss = each.memory_full_info().pss
                rows.append({"process": name, "pid": each.pid, "megabytes": round(pss / 1_000_000, 1)})
    return rows


def _format_memory(answer: Answer) -> str:
    rows = answer.get("processes")
    if not rows:
        return (
            f"the memory of node {answer['node']} can only be seen there: run `ctdbctl node memory` on it\n"
        )
    total = sum(row["megabytes"] for row in rows)
    return f"{tables.format_table(rows, terminal_width())}{total:.1f} MB in all\n"


def _local_time(at: str | None) -> str | None:
    return None if at is None else datetime.fromisoformat(at).astimezone().isoformat(" ", "seconds")


def _parse_integer(text: str) -> int:
    try:
        return int(text, 0)
    except ValueError:
        raise ClientError(f"cannot use '{text}': it is not a number") from None


derive(nodes, commands.ping, positional=["node"])
derive(nodes, daemons.pid, positional=["node"])

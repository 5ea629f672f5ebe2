# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl why` and `ctdbctl events`: explain node states, address placement, recoveries and slow records."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import partial
from ipaddress import ip_address
from typing import Final

import click

from ctdbpy.admin.commands import clients, databases, reasons
from ctdbpy.admin.commands.answers import to_json_data
from ctdbpy.admin.commands.reasons import Event
from ctdbpy.cli.ctdbctl.clients import show as show_clients
from ctdbpy.cli.ctdbctl.db.records import parse_bytes
from ctdbpy.cli.ctdbctl.framework.commands import NODE, Answer, CtlCommand
from ctdbpy.cli.ctdbctl.framework.completers import complete_why
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.cli.ctdbctl.framework.tables import format_findings, format_local_time
from ctdbpy.cli.ctdbctl.framework.watch import follow
from ctdbpy.cli.ctdbctl.log import tail_log
from ctdbpy.errors import ClientError, NotFound
from ctdbpy.wire.text import escape_bytes

LOG_LINES_SHOWN: Final = 5
_CLIENTS_NAMED_MAX: Final = 10


#: Topics of `why` other than a node or an address.
_TOPICS: Final = ("recovery", "record", "file", "client")


@dataclass(frozen=True, slots=True)
class _OtherName:
    """A word that may name a file or a user. error: why it is not a node, if it looks like one."""

    word: str
    error: ClientError | None = None


def _parse_subject(
    context: click.Context, param: click.Parameter, words: tuple[str, ...]
) -> int | str | tuple[str, ...] | _OtherName | None:
    """Parse the arguments: the number of a node, an address, or a topic with its arguments."""
    if not words or words[0] in _TOPICS:
        return words or None
    if len(words) > 1:
        raise click.BadParameter(
            f"{' '.join(words)!r} is neither one node nor one address; there are also 'recovery' and "
            "'record DATABASE KEY'. Quote a file name that has spaces"
        )
    try:
        return str(ip_address(words[0]))
    except ValueError:
        pass
    if re.search(r"[^A-Za-z0-9.-]|^\.", words[0]):
        return _OtherName(words[0])
    try:
        return NODE.convert(words[0], param, context)
    except ClientError as error:
        return _OtherName(words[0], error)


@click.command(cls=CtlCommand)
@supports_api
@click.argument(
    "about",
    nargs=-1,
    callback=_parse_subject,
    metavar="[NODE | ADDRESS | FILE | CLIENT | recovery | record DATABASE KEY]",
    shell_complete=complete_why,
)
@click.pass_obj
def why(session: Session, about: int | str | tuple[str, ...] | _OtherName | None) -> None:
    """Explain why NODE (or every node) is in its current state, or why ADDRESS is where it is.

    With NODE, also show its last events and, for this node, the last lines of its log. `why recovery`
    explains why recoveries have run, and `why record` what the users of a record wait for.

    With FILE, show who has it open or locked. With CLIENT, an IP address or a user, show its connections and
    open files. If a name could be several of these, use `why file NAME` or `why client NAME`.
    """
    match about:
        case ("recovery",):
            session.show(session.run(reasons.why_recovery), _format_recoveries)
        case ("record", database, key):
            result = session.run(databases.why, database=database, key=parse_bytes(key))
            session.show(
                {**to_json_data(result), "key": escape_bytes(result.key)},
                partial(_format_record, session),
                verbatim=True,
            )
        case ("file", path):
            show_clients(session, session.run(clients.why_file, path=path))
        case ("client", client):
            show_clients(session, session.run(clients.why_client, client=client))
        case _OtherName():
            _explain_name(session, about)
        case tuple():
            raise ClientError(
                f"cannot explain '{' '.join(about)}': give a node's number, an address, "
                "'file NAME', 'client NAME', 'recovery', or 'record DATABASE KEY'"
            )
        case str():
            _explain_address(session, about)
        case int() | None:
            _explain_nodes(session, about)


def _explain_address(session: Session, address: str) -> None:
    try:
        result = session.run(reasons.why_address, address=address)
    except NotFound as error:
        client = session.run(clients.why_client, client=address)
        if not client.clients:
            notes = client.warnings or ("no client is connected from it",)
            raise ClientError("; ".join([str(error), *notes])) from None
        show_clients(session, client)
    else:
        session.show(result, _format_address)


def _explain_name(session: Session, name: _OtherName) -> None:
    try:
        file = session.run(clients.why_file, path=name.word)
    except ClientError as error:
        raise ClientError(f"{name.error}; {error}" if name.error else str(error)) from None
    if file.is_blocked:
        show_clients(session, file)
    # A user's home directory is open under the user's name, so the user comes first.
    elif "/" not in name.word and (client := session.run(clients.why_client, client=name.word)).clients:
        show_clients(session, client)
    elif file.files or name.error is None:
        show_clients(session, file)
    else:
        raise ClientError(f"{name.error}; no open file or SMB user has that name either")


def _explain_nodes(session: Session, node: int | None) -> None:
    result = session.run(reasons.why, node=node)
    answer = to_json_data(result)
    if node is None:
        del answer["events"]
    else:
        # The logs of other nodes are on their hosts.
        is_local = not session.api and result.nodes[0].this_node
        answer["log"] = tail_log(LOG_LINES_SHOWN) if is_local else []
    session.show(answer, partial(_format_nodes, session), verbatim=True)


@click.command(cls=CtlCommand)
@supports_api
@click.argument("node", type=NODE, required=False)
@click.option("--last", type=click.IntRange(1), metavar="NUMBER", help="Show only the newest NUMBER events.")
@click.option("--changes", is_flag=True, help="Show all changes of the audit trail, and no other events.")
@click.option("--text", default="", metavar="WORDS", help="Show only the events that have all these words.")
@click.option("-w", "--watch", "--follow", is_flag=True, help="Keep running, and show new events.")
@click.pass_obj
def events(
    session: Session, node: int | None, last: int | None, changes: bool, text: str, watch: bool
) -> None:
    """Show what happened to NODE (or to all nodes), and who has changed the NAS there, the newest last.

    Changes of shares, exports, LUNs, users, groups and receivers of alerts are kept across restarts. The
    other events are those that this node's daemon knows.
    """
    # To tell new events from old ones, --watch needs those that it does not show, too.
    first = session.run(
        reasons.events, node=node, last=None if watch else last, only_changes=changes, text=text
    )
    session.show(replace(first, events=first.events[-(last or 0) :]), _format_events)
    if first.warning:
        print_note(f"warning: {first.warning}")
    if not watch:
        return
    known = first.events

    def poll() -> tuple[Event, ...]:
        nonlocal known
        answer = session.run(reasons.events, node=node, only_changes=changes, text=text)
        # Changes that cannot be read for a moment must not count as new afterwards.
        missing = tuple(each for each in known if each.change) if answer.warning else ()
        known = missing + answer.events
        return known

    follow(session, poll, lambda new: session.show(reasons.EventList(tuple(new)), _format_events), known)


# -- as text --------------------------------------------------------------------------------------


def _format_nodes(session: Session, answer: Answer) -> str:
    lines = format_findings(answer["verdict"]["findings"]).splitlines()
    for node in answer["nodes"]:
        own = " (this node)" if node["this_node"] else ""
        link = f", {node['link']} link" if node["link"] else ""
        site = f" at {node['site']}" if node["site"] else ""
        is_suspended = node["state"] == "OK" and any(each["what"] == "SUSPENDED" for each in node["reasons"])
        state = "SUSPENDED" if is_suspended else node["state"]
        lines.append(f"node {node['pnn']} {node['address']}{site}{own}: {state}{link}")
        lines += [
            f"    {reason['what']} since {format_local_time(reason['since'])}: {reason['reason']}"
            for reason in node["reasons"]
        ]
        if node["taken_back_s"] is not None:
            now = f"'ctdbctl node unban {node['pnn']}' does so now"
            lines.append(f"    it is taken back in {node['taken_back_s']} s; {now}")
        if not node["reasons"] and node["state"] != "OK":
            lines.append("    no reason is known")
    if answer.get("events"):
        lines += [
            "last events:",
            *(f"    {line}" for line in _event_lines(answer["events"], with_node=False)),
        ]
    lines = [*map(session.format_message, lines)]
    if answer.get("log"):
        lines += ["last lines of its log:", *(f"    {line}" for line in answer["log"])]
    return "".join(f"{line}\n" for line in lines)


def _format_address(answer: Answer) -> str:
    where = "nowhere"
    if answer["pnn"] is not None:
        here = " (this node)" if answer["this_node"] else ""
        interface = f", interface {answer['interface']}" if answer["interface"] else ""
        where = f"on node {answer['pnn']} {answer['node_address']}{here}{interface}"
    lines = [f"{answer['address']}: {where}"]
    decision = answer["decision"]
    if decision is None:
        lines.append("    no reason is known")
    else:
        to = "nowhere" if decision["pnn"] is None else f"on node {decision['pnn']}"
        planned = "" if decision["pnn"] == answer["pnn"] else f"should be {to} "
        since = f"{planned}since {format_local_time(decision['time'])}"
        lines.append(f"    {since}: {decision['reason']} [node {decision['told_by']} says]")
    for each in answer["forwarded"]:
        named = ", ".join(each["clients"][:_CLIENTS_NAMED_MAX])
        if (more := len(each["clients"]) - _CLIENTS_NAMED_MAX) > 0:
            named += f" and {more} more"
        lines.append(f"    forwarded to node {each['node']}, until idle without open files: {named}")
    if answer["hindrances"]:
        lines += [f"    because: {answer['hindrances']}", f"    repair: {answer['repair']}"]
    lines += [
        f"    node {each['pnn']} serves no addresses: {each['state']}" for each in answer["unfit_nodes"]
    ]
    return "".join(f"{line}\n" for line in lines)


def _format_recoveries(answer: Answer) -> str:
    lines = [
        f"{format_local_time(each['time'])} recovery led by node {each['led_by']}: {each['reason']}"
        for each in answer["recoveries"]
    ]
    lines = lines or ["no recovery is known to the nodes that answer"]
    lines += [
        f"{format_local_time(each['time'])} fencing of node {each['node']}: {each['text']} "
        f"[node {each['told_by']} says]"
        for each in answer["fences"]
    ]
    if answer["recovering"]:
        lines.append("a recovery runs now, or waits for a leader: see 'ctdbctl why'")
    return "".join(f"{line}\n" for line in lines)


def _format_record(session: Session, answer: Answer) -> str:
    lines = [f"record {answer['key']} of {answer['database']}"]
    if answer["dmaster"] is not None:
        flags = f", {' '.join(answer['flags'])}" if answer["flags"] else ""
        lines.append(f"    here: node {answer['dmaster']} has it, rsn {answer['rsn']}{flags}")
    if answer["lmaster"] is not None:
        lines.append(f"    its lmaster: node {answer['lmaster']}")
    lines.append(f"    longest wait for a lock of this database: {answer['lock_wait_max_s']:.3f} s")
    lines += [f"    {each}" for each in answer["because"]]
    lines[1:] = map(session.format_message, lines[1:])
    if answer["path"]:
        lines.insert(1, f"    its file: {answer['path']}")
    return "".join(f"{line}\n" for line in lines)


def _format_events(answer: Answer) -> str:
    return "".join(f"{line}\n" for line in _event_lines(answer["events"], with_node=True))


def _event_lines(result: Iterable[Answer], *, with_node: bool) -> Iterable[str]:
    for event in result:
        node = f"node {event['pnn']} " if with_node else ""
        reporter = "" if event["told_by"] == event["pnn"] else f" [node {event['told_by']} says]"
        state = f"{event['state']}: " if event["kind"] == "flags" else ""
        yield f"{format_local_time(event['time'])} {node}{event['kind']}: {state}{event['text']}{reporter}"

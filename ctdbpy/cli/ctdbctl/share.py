# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl share`: SMB shares."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, BinaryIO, Final

import click

from ctdbpy.admin.commands import access, shares, snapshots
from ctdbpy.cli.ctdbctl.clients import format_connections
from ctdbpy.cli.ctdbctl.framework.access_changes import format_route
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group, yes_option
from ctdbpy.cli.ctdbctl.framework.derived import confirm, derive
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.secrets import password_option, read_password
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note, terminal_width
from ctdbpy.cli.ctdbctl.framework.tables import EVERYBODY, format_fields, format_size, format_table
from ctdbpy.errors import ClientError
from ctdbpy.nas.access.model.user_lists import has_name
from ctdbpy.wire.text import printable

if TYPE_CHECKING:
    from ctdbpy.admin.commands import exports

_CLIENTS_SHOWN: Final = 10

share = group("SMB shares.", plumbing=("setup", "undo-setup", "directories", "groups"))


def show_list(
    format_list: Callable[[Answer], str],
    session: Session,
    result: shares.SmbShares | exports.NfsExports | access.EffectiveAccess,
) -> None:
    """Print shares or exports, and the warnings about the list."""
    session.show(result, format_list, verbatim=True)
    for warning in result.warnings:
        print_note(session.format_message(f"warning: {warning}"))


def format_snapshots(answer: Answer) -> str:
    """A table of the snapshots of a share or an export, or why it has none."""
    if not answer["snapshots"]:
        return f"no snapshots: {answer['reason']}\n" if answer["reason"] else "no snapshots\n"
    rows = [{column: each[column] for column in ("at", "kind", "path")} for each in answer["snapshots"]]
    return format_table(rows, terminal_width())


def format_rows(entries: list[Answer], *columns: str) -> str:
    """A table of shares or exports with these first columns, and their problems below it."""

    rows = [
        {
            **{column: each[column] for column in columns},
            "access": _describe_access(each),
            # Some file systems report no size. They are not full.
            "size": format_size(each["size_bytes"] or None),
            "free": format_size(each["free_bytes"] if each["size_bytes"] else None),
            "made_by": "ctdbctl" if each["is_managed"] else "hand",
        }
        for each in entries
    ]
    # A rule that is cut would hide rights.
    table = format_table(rows) if any(map(_has_rules, entries)) else format_table(rows, terminal_width())
    problems = (printable(f"{each[columns[0]]}: {each['problem']}") for each in entries if each["problem"])
    return table + "".join(f"{line}\n" for line in problems)


def _has_rules(entry: Answer) -> bool:
    return any("(" in client for client in entry.get("clients", ()))


def _describe_access(entry: Answer) -> str:
    """What a share or an export allows, and its features."""
    words = [entry.get("access") or ("by client" if _has_rules(entry) else "rw")]
    if entry["is_read_only"]:
        words = ["ro"]
    features = {
        "guests": entry.get("admits_guests"),
        "continuous": entry.get("is_continuous"),
        "durable": entry.get("is_durable"),
        "write-through": entry.get("writes_through") and not entry["is_continuous"],
        **dict.fromkeys(entry.get("purposes", ()), True),
        "snapshots": entry.get("snapshots"),
        f"vfs_{entry.get('client')}": entry.get("client"),
        "unchecked": entry.get("client") and not entry["is_checked"],
        str(entry.get("sec")): entry.get("sec"),
        **{f"NFSv{version}": True for version in entry.get("versions", ())},
        "root": entry.get("root_squash") is False,
        "any port": entry.get("privileged_port") is False,
    }
    return ", ".join(words + [name for name, is_on in features.items() if is_on])


def _format_list(answer: Answer) -> str:
    rows = [each | {"allow": _listed_names(each)} for each in answer["shares"]]
    return format_rows(rows, "share", "path", "allow") or "no shares; see 'ctdbctl share add'\n"


def _listed_names(row: Answer) -> list[str]:
    names = []
    for name in dict.fromkeys(row["allow"] + row["write"] + row["read"] + row["deny"]):
        if has_name(row["deny"], name):
            name += " (refused)"
        elif name in row["read"] and name not in row["write"]:
            name += " (reads)"
        names.append(name)
    if row["admits_all"]:
        names.insert(0, EVERYBODY)
    return names


def _show_details(session: Session, result: shares.ShareDetails) -> None:
    session.show(result, partial(_format_details, session), verbatim=True)
    for warning in result.warnings:
        print_note(session.format_message(f"warning: {warning}"))


def _format_details(session: Session, answer: Answer) -> str:
    row = answer["share"]
    space = f"{format_size(row['free_bytes'])} free of {format_size(row['size_bytes'])}"
    fields = {
        "share": row["share"],
        "network_path": row["network_path"],
        "path": row["path"],
        "comment": row["comment"],
        "problem": row["problem"],
        "space": space if row["size_bytes"] else "unknown",
        "quota": format_size(row["quota_bytes"]),
        "snapshot_schedule": row["snapshots"],
        "snapshots": answer["snapshot_count"],
        "access": _describe_access(row),
        "may_connect": EVERYBODY
        if row["admits_all"]
        else list(dict.fromkeys(row["allow"] + row["write"] + row["read"])),
        "writers": row["write"],
        "readers": row["read"],
        "refused": row["deny"],
        "from_hosts": row["hosts_allow"] or "any",
        "browseable": row["is_browseable"],
        "Windows_ACLs": row["has_acls"] if row["is_managed"] else None,
        "modules": row["modules"],
        "made_by": "ctdbctl" if row["is_managed"] else "hand",
        "clients": answer["client_count"] or "none",
    }
    text = format_fields({name: value for name, value in fields.items() if value not in (None, "", [])})
    if row["options"]:
        text += f"\nfurther options of Samba:\n{_format_options(row)}"
    if shown := answer["clients"][:_CLIENTS_SHOWN]:
        text += f"\n{format_connections(session, shown)}"
    if more := answer["client_count"] - len(shown):
        text += f"and {more} more; see 'ctdbctl clients --share'\n"
    return text


def _format_options(answer: Answer) -> str:
    return "".join(printable(f"{name} = {text}") + "\n" for name, text in answer["options"].items())


def _format_access(answer: Answer) -> str:
    """A table with one cause for each row: that of the first right that is missing, or of a surprise."""
    rows = [
        {
            "path": each["path"],
            "user": each["user"],
            "by": format_route(each),
            "read": each["read"],
            "write": each["write"],
            "delete": each["delete"],
            "because": _main_cause(each),
        }
        for each in answer["rows"]
    ]
    return format_table(rows)


def _main_cause(row: Answer) -> str:
    if row["delete"] == "yes" != row["write"]:
        return f"to delete: {row['delete_cause']}"
    return str(row["write_cause"] if row["read"] == "yes" else row["read_cause"])


def _show_choices(session: Session, result: shares.Choices) -> None:
    session.show(
        result, lambda answer: "".join(f"{printable(each)}\n" for each in answer["choices"]), verbatim=True
    )


derive(share, shares.list_, show=partial(show_list, _format_list))
derive(share, shares.show, show=_show_details)
derive(
    share, shares.options, show=lambda session, result: session.show(result, _format_options, verbatim=True)
)
derive(share, shares.add)
derive(share, shares.set_)
derive(share, shares.adopt, positional=["shares"])
derive(share, access.access, positional=["user", "path"], show=partial(show_list, _format_access))
derive(share, shares.grant)
derive(share, shares.revoke)
derive(share, shares.rename)
derive(share, shares.remove)
derive(share, shares.snapshot)
derive(share, shares.directories, positional=["prefix"], show=_show_choices)
derive(share, shares.groups, positional=["part"], show=_show_choices)
derive(share, shares.local_open_ids)
derive(share, shares.file_ids, positional=["path"])
derive(share, shares.setup)
derive(share, shares.undo_setup)


@share.command("continuous")
@supports_api
@click.argument("name", metavar="SHARE")
@click.option(
    "--off", is_flag=True, help="Grant no persistent or durable handles any more, and stop syncing."
)
@click.option(
    "--durable",
    is_flag=True,
    help="Only durable handles, with any Samba. They carry locks through a planned move, but not through the "
    "loss of a node. smbd is not restarted, and writes are not synced.",
)
@yes_option
@click.pass_obj
def continuous(session: Session, name: str, off: bool, durable: bool) -> None:
    """Make a share continuously available: its open files and locks survive the loss of a node.

    That needs Samba 4.25. With an older one the share gets durable handles, which survive a drain.
    """
    # Scripts turn it off without --yes.
    if not off:
        confirm(session, shares.continuous, share=name, durable=durable)
    session.show_result(session.run(shares.continuous, share=name, off=off, durable=durable))


@share.command("test")
@supports_api
@click.argument("name", metavar="SHARE")
@click.option("--user", required=True, help="A user who may write there: NAME, or DOMAIN\\NAME.")
@password_option
@click.pass_obj
def test(session: Session, name: str, user: str, password_file: BinaryIO | None) -> int:
    """Use a share at every public address, as clients do: log in, write, read and lock.

    Each address has to return what was written at the others, and to refuse the locks that are held there.
    The test makes one file in the share, and deletes it. The exit code is 1 if a step fails.
    Without public addresses, it uses those of the nodes.
    """
    # Imported here because the other commands do not need them.
    from ctdbpy.admin.commands import addresses, nodes

    try:
        from ctdbpy.admin.nas import smb_probe
    except ModuleNotFoundError as error:
        raise ClientError(f"cannot test a share without {error.name}: install python3-impacket") from None
    password = read_password(user, password_file)
    public: dict[str, int | None] = {
        each.address: each.node for each in session.run(addresses.list_).addresses
    }
    public = public or {each.address: each.node for each in session.run(nodes.list_).nodes}
    served = [address for address, pnn in public.items() if pnn is not None]
    results = {each.address: each for each in smb_probe.run(served, name, user, password, session.timeout_s)}
    rows = []
    for address, pnn in public.items():
        untested = "no node serves it" if pnn is None else "not tested, so that the account is not locked"
        result = results.get(address, smb_probe.AddressResult(address, error=untested))
        needs_hint = "LOGON_FAILURE" in result.error and not set(user) & set("\\@")
        text = result.error + "; write a user of a domain as DOMAIN\\NAME" * needs_hint
        rows.append({"address": address, "node": pnn, "passed": result.passed, "error": text})
    session.show({"share": name, "addresses": rows}, _format_test)
    return int(any(row["error"] for row in rows))


def _format_test(answer: Answer) -> str:
    rows = answer["addresses"]
    table = format_table([{**row, "error": printable(row["error"])} for row in rows])
    if failed := sum(bool(row["error"]) for row in rows):
        return f"{table}FAILED at {failed} of {len(rows)} addresses\n"
    if len({row["node"] for row in rows}) == 1:
        return f"{table}OK, but one node has all addresses, so locks between nodes were not tested\n"
    return f"{table}OK: data and locks are the same at all addresses\n"


@share.command("snapshots")
@supports_api
@click.argument("name", metavar="SHARE")
@click.pass_obj
def list_snapshots(session: Session, name: str) -> None:
    """Show the snapshots of a share, the newest first."""
    session.show(session.run(snapshots.list_, share=name), format_snapshots, verbatim=True)

# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl user` and `group`: local accounts."""

from __future__ import annotations

from typing import Any, BinaryIO

import click

from ctdbpy.admin.commands import users
from ctdbpy.cli.ctdbctl.framework import commands
from ctdbpy.cli.ctdbctl.framework.commands import Answer
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.secrets import password_option, read_secret
from ctdbpy.cli.ctdbctl.framework.session import Session, terminal_width
from ctdbpy.cli.ctdbctl.framework.tables import format_table

user = commands.group("Local users and their SMB passwords.")
group = commands.group("Local groups.")


def _format_users(answer: Answer) -> str:
    rows = [
        {
            **{column: each[column] for column in ("user", "id", "groups", "description", "can_log_in")},
            "disabled": each.get("is_disabled", False),
            "made_by": "ctdbctl" if each["is_managed"] else "hand",
        }
        for each in answer["users"]
    ]
    return format_table(rows, terminal_width()) or "no users; see 'ctdbctl user add'\n"


derive(user, users.list_, show=lambda session, result: session.show(result, _format_users, verbatim=True))


@user.command("add")
@supports_api
@click.argument("name", metavar="USER")
@click.option("--group", multiple=True, help="A further group of the user.")
@click.option("--description", default="", help="The full name, for example.")
@click.option("--uid", default=0, help="If files or NFS clients have one already.")
@password_option
@click.option("--no-password", is_flag=True, help="The user cannot log in by SMB yet.")
@click.pass_obj
def add(
    session: Session, /, name: str, password_file: BinaryIO | None, no_password: bool, **rest: Any
) -> None:
    """Add a user on all nodes. The account has no shell, and the primary group 'users'."""
    if no_password and password_file:
        raise click.UsageError("give --password-file or --no-password, not both")
    password = None if no_password else read_secret("password", name, password_file, is_repeated=True)
    session.show_result(session.run(users.add, user=name, password=password, **rest))


derive(user, users.set_)


@user.command("password")
@supports_api
@click.argument("name", metavar="USER")
@password_option
@click.pass_obj
def set_password(session: Session, name: str, password_file: BinaryIO | None) -> None:
    """Set a user's SMB password for all nodes. Sessions that exist go on."""
    password = read_secret("password", name, password_file, is_repeated=True)
    session.show_result(session.run(users.set_password, user=name, password=password))


derive(user, users.disable)
derive(user, users.enable)
derive(user, users.remove)


@user.command("adopt")
@click.argument("names", metavar="[USER]...", nargs=-1)
@click.option("--all", "takes_all", is_flag=True, help="All who have an SMB password, and can be managed.")
@click.pass_obj
def adopt_users(session: Session, names: tuple[str, ...], takes_all: bool) -> None:
    """Make users of this host, and their groups, the cluster's.

    They keep their ids and passwords. A host that has such an account keeps its shell and its system groups.
    The other nodes make it without these.
    """
    # Imported here because the other commands do not read the host's accounts.
    from ctdbpy.admin.bootstrap import account_adoption

    if bool(names) == takes_all:
        raise click.UsageError("give users, or --all")
    found = account_adoption.samba_accounts() if takes_all else (names, ())
    session.show_result(session.run(account_adoption.adopt, *found, needs_all=not takes_all))


def _format_groups(answer: Answer) -> str:
    return format_table(answer["groups"], terminal_width()) or "no groups; see 'ctdbctl group add'\n"


derive(
    group,
    users.list_groups,
    "list",
    show=lambda session, result: session.show(result, _format_groups, verbatim=True),
)
derive(group, users.add_group, "add")
derive(group, users.remove_group, "remove")


@group.command("adopt")
@click.argument("names", metavar="GROUP...", nargs=-1, required=True)
@click.pass_obj
def adopt_groups(session: Session, names: tuple[str, ...]) -> None:
    """Make groups of this host the cluster's. They keep their ids and members."""
    from ctdbpy.admin.bootstrap import account_adoption

    session.show_result(session.run(account_adoption.adopt, groups=names))

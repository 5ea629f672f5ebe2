# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl domain`: membership in an Active Directory domain."""

from __future__ import annotations

from typing import Any, BinaryIO

import click

from ctdbpy.admin.commands import domain as commands
from ctdbpy.cli.ctdbctl.framework.commands import group, yes_option
from ctdbpy.cli.ctdbctl.framework.derived import confirm, derive
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.secrets import password_option, read_password
from ctdbpy.cli.ctdbctl.framework.session import Session

domain = group("Join or leave an Active Directory domain.")

user_option = click.option(
    "--user", default="Administrator", show_default=True, help="An account that may add and delete computers."
)


@domain.command("join")
@supports_api
@click.argument("realm")
@click.option("--name", required=True, help="The cluster's name. Clients connect to NAME.REALM.")
@user_option
@password_option
@click.option(
    "--dns-server",
    multiple=True,
    metavar="ADDRESS",
    help="A DNS server of the domain, if the nodes do not use one yet. Up to three.",
)
@click.option("--ou", default="", help="The organizational unit for the account, such as Servers/Storage.")
@click.option(
    "--register-dns/--no-register-dns",
    default=None,
    help="Keep the public addresses in the domain's DNS. That is the default.",
)
@yes_option
@click.pass_obj
def join(session: Session, /, password_file: BinaryIO | None, **arguments: Any) -> None:
    """Join the domain whose DNS name is REALM, or repair the trust with it.

    Checks packages, DNS and clocks on all nodes, creates one computer account, configures Samba, and starts
    winbindd and smbd. If one of these steps fails, the nodes return to their earlier state.
    """
    confirm(session, commands.join, **arguments)
    password = read_password(arguments["user"], password_file)
    session.show_result(session.run(commands.join, password=password, **arguments))


def _show_status(session: Session, status: commands.DomainStatus) -> int:
    session.show(status, None if status.is_member else lambda _: "the cluster is not a member of a domain\n")
    return int(any(node.state == "ERROR" for node in status.nodes))


derive(domain, commands.status, show=_show_status, epilog="The exit code is 1 if logins fail on a node.")


@domain.command("leave")
@supports_api
@user_option
@password_option
@click.option("--force", is_flag=True, help="Only remove the settings, without a domain controller.")
@yes_option
@click.pass_obj
def leave(session: Session, user: str, password_file: BinaryIO | None, force: bool) -> None:
    """Leave the domain: delete the computer account, its DNS records, and the settings on all nodes."""
    confirm(session, commands.leave)
    password = "" if force else read_password(user, password_file)
    session.show_result(session.run(commands.leave, user=user, password=password, force=force))

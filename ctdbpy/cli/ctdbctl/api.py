# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl api`: manage grants. A grant gives a named user a role in the network API."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import click

from ctdbpy.admin.access import grants
from ctdbpy.admin.commands.definition import Role
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group, prints_result, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.errors import ClientError

api = group("Who may use the cluster's API over the network.")


@api.command("grant")
@click.argument("name")
@click.option(
    "--role",
    type=click.Choice([each.name.lower() for each in Role]),
    default=Role.VIEW.name.lower(),
    show_default=True,
    help="view: read. operate: also take nodes out of service and move addresses. administer: everything.",
)
@click.option(
    "--days", type=click.IntRange(1, 3650), default=365, show_default=True, help="Validity in days."
)
@click.option("--token", is_flag=True, help="Create a token, for programs that cannot use a certificate.")
@click.option(
    "-o", "--output", type=click.Path(path_type=Path), help="Write to this file. Default: NAME.pem."
)
@click.pass_obj
def grant(session: Session, name: str, role: str, days: int, token: bool, output: Path | None) -> None:
    """Grant a role to NAME, and write the credentials for it into a file.

    Copy the file to the program or laptop that will use the API. To renew credentials before they expire,
    grant the role again, and replace the file.
    """
    with session.cluster() as cluster:
        new_grant, credentials = grants.grant(cluster, name, Role[role.upper()], days, with_token=token)
    comment = f"API of a ctdbpy cluster: {name}, role {role}, until {new_grant.ends_at}"
    file = output or Path(f"{name}.pem")
    try:
        # Create the file with mode 0600, so that other users can never read it.
        with open(
            os.open(file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="utf-8"
        ) as stream:
            os.fchmod(stream.fileno(), 0o600)
            stream.write(credentials.text(comment))
    except OSError as error:
        raise ClientError(
            f"cannot write '{file}': {error.strerror}; the grant is active, so revoke it"
        ) from error
    session.done(
        f"{name} may {role} until {new_grant.ends_at}; the credentials are in {file}", file=str(file)
    )


@api.command("list")
@prints_result
def list_(session: Session) -> Answer:
    """Show all grants, and when they expire."""
    with session.cluster() as cluster:
        found = grants.find_grants(cluster)
    rows = [
        {
            "grant": each.name,
            "role": each.role,
            "kind": each.kind,
            "made_at": each.made_at,
            "ends_at": each.ends_at,
        }
        for each in found
    ]
    if not rows and not session.as_json and sys.stdout.isatty():
        click.echo("nobody may use the API over the network", err=True)
    return {"grants": rows}


@api.command("revoke")
@click.argument("name")
@yes_option
@click.pass_obj
def revoke(session: Session, name: str) -> None:
    """Revoke all grants of NAME. This takes effect on all nodes within two seconds."""
    session.confirm(f"{name} can no longer use the API")
    with session.cluster() as cluster:
        count = grants.revoke(cluster, name)
    session.done(f"{name} can no longer use the API ({count} grant{'s' if count > 1 else ''} ended)")

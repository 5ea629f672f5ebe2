# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl api`: manage logins. A login gives a named user a role in the network API."""

from __future__ import annotations

import getpass
import os
import sys
from contextlib import suppress
from datetime import datetime
from pathlib import Path

import click

from ctdbpy.admin.commands.definition import Role
from ctdbpy.admin.logins import issuer
from ctdbpy.admin.logins.replica import Replica, update_replica
from ctdbpy.admin.remote.credentials import Credentials
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group, prints_result, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError
from ctdbpy.servers.api.api_database import read_local_copy
from ctdbpy.servers.api.records import parse_ca, parse_logins
from ctdbpy.servers.api.subject import AUDIT_LOG
from ctdbpy.wire.text import printable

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
@yes_option
@click.pass_obj
def grant(session: Session, name: str, role: str, days: int, token: bool, output: Path | None) -> None:
    """Grant a role to NAME, and write the credentials for it into a file.

    Copy the file to the program or laptop that will use the API. To renew credentials before they expire,
    grant the role again, and replace the file.
    """
    file = output or Path(f"{name}.pem")
    if output is None and _is_unrelated_file(file):
        session.confirm(f"'{file}' will be overwritten, and it holds no credentials for the API")
    with session.cluster() as cluster:
        new_login, credentials = issuer.add_login(cluster, name, Role[role.upper()], days, with_token=token)
    audit(f"granted role {role} to '{name}' until {new_login.ends_at}")
    comment = f"API of a ctdbpy cluster: {name}, role {role}, until {new_login.ends_at}"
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
        f"{name} may {role} until {new_login.ends_at}; the credentials are in {file}", file=str(file)
    )
    if token and sys.stderr.isatty():
        print_note("for the web UI, browsers import the output of 'ctdbctl api browser-ca', not this file")


@api.command("list")
@prints_result
def list_(session: Session) -> Answer:
    """Show all grants, and when they expire."""
    with session.cluster() as cluster:
        replica = update_replica(cluster.connection, Replica())
    if not replica.is_current:
        print_note("note: this node has no quorum, so the list may be out of date")
    rows = [
        {
            "grant": each.name,
            "role": each.role,
            "kind": each.kind,
            "made_at": each.made_at,
            "ends_at": each.ends_at,
            "expired": each.is_over,
        }
        for each in parse_logins(replica.records)
    ]
    if not rows and not session.as_json and sys.stdout.isatty():
        click.echo("nobody may use the API over the network", err=True)
    return {"grants": rows}


@api.command("revoke")
@click.argument("name")
@yes_option
@click.pass_obj
def revoke(session: Session, name: str) -> None:
    """Revoke all grants of NAME. This takes effect within two seconds on all nodes that have a quorum."""
    session.confirm(f"{name} can no longer use the API")
    with session.cluster() as cluster:
        count = issuer.revoke(cluster, name)
    audit(f"revoked the grants of '{name}'")
    session.done(f"{name} can no longer use the API ({count} grant{'s' if count > 1 else ''} ended)")


@api.command("browser-ca")
@click.argument("names", nargs=-1)
@click.option("--renew", is_flag=True, help="Replace it with a CA for the cluster's current names and NAMES.")
@yes_option
@click.pass_obj
def browser_ca(session: Session, names: tuple[str, ...], renew: bool) -> None:
    """Print the CA certificate that browsers import for the web UI. The first call creates it.

    It can sign only for the names and addresses that the cluster has then. NAMES replace it with a CA for
    these DNS names, addresses or networks.
    """
    with session.cluster() as cluster:
        ca = parse_ca(read_local_copy(cluster.connection), for_browsers=True)
        if names or renew or ca is None:
            if ca is not None:
                session.confirm("the CA for browsers will be replaced, and they have to import the new one")
            if renew or not names:
                names += tuple(issuer.cluster_names(cluster))
            ca = issuer.create_browser_ca(cluster, names)
            audit(f"created a CA for browsers, for {', '.join(names)}")
    valid_for = [str(each) for each in issuer.permitted_names(ca)]
    if not session.as_json:
        print_note(f"this CA can sign only for {', '.join(valid_for)}")
    answer = {"valid_for": valid_for, "certificate": ca.certificate}
    session.show(answer, lambda _answer: ca.certificate, verbatim=True)


def _is_unrelated_file(file: Path) -> bool:
    """True if the file exists, and is not an earlier credentials file that a renewal replaces."""
    with suppress(ClientError):
        Credentials.read(file)
        return False
    return os.path.isfile(file)


def audit(text: str) -> None:
    """Append a line to this node's audit log, whether or not ctdbpy-api runs."""
    paths = Paths.from_environment(os.environ)
    path = paths.var / "api-audit.log" if paths.test_mode else AUDIT_LOG
    now = datetime.now().astimezone().strftime("%Y-%m-%d %H:%M:%S,%f")[:-3]
    line = printable(f"{now} {os.environ.get('SUDO_USER') or getpass.getuser()} with ctdbctl: {text}")
    try:
        with open(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), "wb") as log:
            log.write(f"{line}\n".encode())
    except OSError as error:
        print_note(f"warning: cannot write '{path}': {error.strerror}")

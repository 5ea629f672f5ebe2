# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl page`: a one-time login link for the web UI, and its port on the network."""

from __future__ import annotations

import asyncio
import getpass
import os
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ctdbpy.admin.logins.login_links import LINK_LIFETIME_S, check_name, make_link
from ctdbpy.cli.ctdbctl.framework.commands import CtlCommand, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.client.tasks import until_one_ends
from ctdbpy.errors import ClientError, ServiceError
from ctdbpy.runtime import commands
from ctdbpy.servers.api.api_server import PAGE_SOCKET, UNIT
from ctdbpy.servers.api.subject import START_TIMEOUT_S
from ctdbpy.waiting import attempts

if TYPE_CHECKING:
    from ctdbpy.admin.logins.network_port import NodeResults

#: The port on the administrator's computer that is forwarded to the web UI.
PORT: Final = 9386
_READ_BYTES: Final = 64 * 1024
#: ctdbpy-api has no capability for lower ports.
_LOWEST_OPEN_PORT: Final = 1024
_ADDRESSES_SHOWN: Final = 3
_POLL_INTERVAL_S: Final = 0.5


@click.command(cls=CtlCommand)
@click.option(
    "--open",
    "opens",
    is_flag=True,
    help="Serve the web UI and the API by HTTPS on all nodes from now on, and print the address and a login.",
)
@click.option("--close", "closes", is_flag=True, help="Close that port on all nodes, and end its logins.")
@click.option(
    "--role",
    type=click.Choice(("view", "operate", "administer")),
    default="administer",
    show_default=True,
    help="What the browser may do: read, also take nodes out of service and back, or everything.",
)
@click.option("--name", help="Who logs in, for the audit trail. By default, it is named after your user.")
@click.option(
    "--port",
    type=click.IntRange(1, 65535),
    help=f"Port of your computer, by default {PORT}. With --open, that of the nodes, by default 4380.",
)
@click.option(
    "--here", is_flag=True, help="Open a port of localhost for a browser on this host, until Ctrl-C."
)
@yes_option
@click.pass_obj
def page(
    session: Session, opens: bool, closes: bool, role: str, name: str | None, port: int | None, here: bool
) -> None:
    """Log in to the web UI, or open it to the network.

    Without --open, this opens no port. It prints a link that works once, within ten minutes, through an ssh
    tunnel to a Unix socket that only root can open.
    """
    if opens + closes + here > 1:
        raise click.UsageError("give only one of --open, --close and --here")
    if name is not None:
        if closes:
            raise click.UsageError("--close ends all logins of --open; 'ctdbctl api revoke NAME' ends one")
        check_name(name := name.strip())
    if opens:
        _open(session, name or f"page-{_user_name()}", role, port)
    elif closes:
        _close(session)
    else:
        _print_link(session, name or _user_name(), role, port or PORT, here)


# -- the port on the network --------------------------------------------------------------------------


def _open(session: Session, name: str, role: str, port: int | None) -> None:
    # Imported here because they load the cryptography, which a link does not need.
    from ctdbpy.admin.commands.definition import Role
    from ctdbpy.admin.logins import network_port
    from ctdbpy.cli.ctdbctl.api import audit

    if port is not None and port < _LOWEST_OPEN_PORT:
        raise click.UsageError(f"with --open, --port has to be {_LOWEST_OPEN_PORT} or higher")
    with session.cluster() as cluster:
        opening = network_port.plan_opening(cluster)
        if opening.replaces_ca:
            session.confirm(
                f"the CA for browsers cannot sign for {opening.hosts[0]}, so it will be replaced, "
                "and they have to import the new one"
            )
        opened = network_port.open_port(cluster, opening, name, Role[role.upper()], port)
        audit(f"opened port {opened.port}, and granted role {role} to '{name}' until {opened.login.ends_at}")
        results = network_port.wait_until_open(cluster, opened.port)
    urls = [network_port.format_url(host, opened.port) for host in opening.hosts]
    answer = {
        "address": urls[0],
        "addresses": urls,
        "port": opened.port,
        "token": opened.token,
        "grant": name,
        "role": role,
        "ends_at": opened.login.ends_at,
        "open_on": list(results.confirmed),
    }
    # Also after a failure: the setting is stored, and the token cannot be shown again.
    session.show(answer, _format_login, verbatim=True)
    _report(session, results, "serve the web UI")
    if not results.confirmed:
        raise ClientError("cannot serve the web UI: no node has confirmed that it listens")


def _format_login(answer: Mapping[str, Any]) -> str:
    addresses = "".join(f"    {each}\n" for each in answer["addresses"][:_ADDRESSES_SHOWN])
    return (
        f"The address of the web UI, if the firewall admits TCP port {answer['port']}:\n\n{addresses}\n"
        f"Log in with this token, which is shown only now. It may {answer['role']} until "
        f"{answer['ends_at'][:10]}:\n\n    {answer['token']}\n\n"
        "Browsers warn about the certificate until they import the output of 'ctdbctl api browser-ca'.\n"
        "'ctdbctl page --close' closes the port, and ends the token.\n"
    )


def _close(session: Session) -> None:
    from ctdbpy.admin.logins import network_port
    from ctdbpy.cli.ctdbctl.api import audit

    with session.cluster() as cluster:
        network_port.close_port(cluster)
        audit("closed the port, and revoked its logins")
        results = network_port.wait_until_closed(cluster)
    _report(session, results, "close the web UI everywhere")
    count = len(results.confirmed)
    session.done(
        f"the port is closed on {count} node{'' if count == 1 else 's'}, and the logins of --open have ended",
        closed_on=list(results.confirmed),
    )


def _report(session: Session, results: NodeResults, what: str) -> None:
    """Warn of the nodes that could not be asked. Raises ClientError if one has failed."""
    for pnn, reason in sorted(results.unconfirmed.items()):
        print_note(session.format_message(f"WARNING: node {pnn} has not confirmed this: {reason}"))
    if results.failed:
        reasons = "; ".join(f"node {pnn}: {reason}" for pnn, reason in sorted(results.failed.items()))
        raise ClientError(f"cannot {what}, although the setting is stored: {reasons}")


def _user_name() -> str:
    return os.environ.get("SUDO_USER") or getpass.getuser()


# -- a link through a tunnel --------------------------------------------------------------------------


def _print_link(session: Session, name: str, role: str, port: int, here: bool) -> None:
    run_dir = Path(session.socket).parent
    path = run_dir / PAGE_SOCKET
    _wait_for_socket(path)
    token = make_link(run_dir, name, role)
    if here:
        asyncio.run(_forward_local_port(session, path, token))
        return
    host = socket.gethostname()
    command = f"ssh -N -o ExitOnForwardFailure=yes -L {port}:{path} root@{host}"
    link = f"http://localhost:{port}/#login={token}"
    session.show(
        {"command": command, "link": link, "seconds": int(LINK_LIFETIME_S)},
        lambda _answer: (
            f"On your computer, run this and leave it running:\n\n    {command}\n\n"
            f"Then open this link in its browser, within {LINK_LIFETIME_S / 60:g} minutes. It works once:\n\n"
            f"    {link}\n"
        ),
    )


def _wait_for_socket(path: Path) -> None:
    """On a busy host, the server may still be starting after `systemctl start`. Raises ClientError."""
    for _ in attempts(_POLL_INTERVAL_S, START_TIMEOUT_S):
        if path.is_socket():
            return
        unit_state = _unit_state()
        if unit_state in ("failed", "auto-restart"):
            break
        if unit_state not in ("start", "start-post", "running"):
            raise ClientError(
                f"cannot open the web UI: {UNIT} does not run; 'systemctl enable --now {UNIT}' starts it, "
                "and 'ctdbctl page --open' serves it on the network"
            )
    raise ClientError(
        f"cannot open the web UI: {UNIT} was started, but does not listen; see 'journalctl -u {UNIT}'"
    )


def _unit_state() -> str:
    """The unit's SubState, or "" on a host without systemd."""
    argv = ["systemctl", "show", "--property=SubState", "--value", UNIT]
    try:
        return commands.run(argv, timeout_s=START_TIMEOUT_S).output.strip()
    except ServiceError:
        return ""


async def _forward_local_port(session: Session, path: Path, token: str) -> None:
    """Forward a free port of localhost to the web UI's socket, until Ctrl-C."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            page_reader, page_writer = await asyncio.open_unix_connection(path)
            await until_one_ends(_copy(reader, page_writer), _copy(page_reader, writer))
        except OSError:
            writer.close()

    # The kernel chooses a free port, so no other program can have been waiting there for the token.
    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    link = f"http://localhost:{port}/#login={token}"
    session.show(
        {"link": link}, lambda _answer: f"Open this link, which works once. Ctrl-C ends it:\n\n    {link}\n"
    )
    async with server:
        await server.serve_forever()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while data := await reader.read(_READ_BYTES):
            writer.write(data)
            await writer.drain()
    finally:
        writer.close()

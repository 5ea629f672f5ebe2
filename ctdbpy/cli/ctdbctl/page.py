# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl page`: a one-time login link for the web UI."""

from __future__ import annotations

import asyncio
import getpass
import os
import socket
from pathlib import Path
from typing import Final

import click

from ctdbpy.admin.access.login_links import LINK_LIFETIME_S, PAGE_SOCKET, make_link
from ctdbpy.cli.ctdbctl.framework.commands import CtlCommand
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.client.tasks import until_one_ends
from ctdbpy.errors import ClientError, ServiceError
from ctdbpy.services.runtime import commands
from ctdbpy.waiting import attempts

#: The port on the administrator's computer that is forwarded to the web UI.
PORT: Final = 9386
_READ_BYTES: Final = 64 * 1024
_UNIT: Final = "ctdbpy-api"
_START_TIMEOUT_S: Final = 60.0
_POLL_INTERVAL_S: Final = 0.5


@click.command(cls=CtlCommand)
@click.option(
    "--role",
    type=click.Choice(("view", "operate", "administer")),
    default="administer",
    show_default=True,
    help="What the browser may do: read, also take nodes out of service and back, or everything.",
)
@click.option(
    "--port", type=click.IntRange(1, 65535), default=PORT, show_default=True, help="Port of your computer."
)
@click.option(
    "--here", is_flag=True, help="Open a port of localhost for a browser on this host, until Ctrl-C."
)
@click.pass_obj
def page(session: Session, role: str, port: int, here: bool) -> None:
    """Print a link that opens the web UI in a browser. It works once, within ten minutes.

    The web UI is served on a Unix socket that only root can open, so the browser needs an ssh tunnel.
    """
    run_dir = Path(session.socket).parent
    path = run_dir / PAGE_SOCKET
    _wait_for_socket(path)
    token = make_link(run_dir, os.environ.get("SUDO_USER") or getpass.getuser(), role)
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
    for _ in attempts(_POLL_INTERVAL_S, _START_TIMEOUT_S):
        if path.is_socket():
            return
        unit_state = _unit_state()
        if unit_state in ("failed", "auto-restart"):
            break
        if unit_state not in ("start", "start-post", "running"):
            raise ClientError(
                f"cannot open the web UI: {_UNIT} does not run; 'systemctl enable --now {_UNIT}' starts it"
            )
    raise ClientError(
        f"cannot open the web UI: {_UNIT} was started, but does not listen; see 'journalctl -u {_UNIT}'"
    )


def _unit_state() -> str:
    """The unit's SubState, or "" on a host without systemd."""
    argv = ["systemctl", "show", "--property=SubState", "--value", _UNIT]
    try:
        return commands.run(argv, timeout_s=_START_TIMEOUT_S).output.strip()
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

# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl alert`: who is told of faults."""

from __future__ import annotations

from typing import BinaryIO

import click

from ctdbpy.admin.commands import alerts
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.secrets import read_secret
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.framework.tables import format_table

alert = group("Send warnings and errors by mail, webhook or chat.")


def _format_list(answer: Answer) -> str:
    rows = [
        {
            "receiver": each["receiver"],
            "kind": each["kind"],
            "state": "no URL" if not each["kind"] else "failing" if each["is_failing"] else "OK",
        }
        for each in answer["receivers"]
    ]
    return format_table(rows) or "no receivers; see 'ctdbctl alert add'\n"


derive(alert, alerts.list_, show=lambda session, result: session.show(result, _format_list, verbatim=True))


@alert.command("add")
@supports_api
@click.argument("receiver")
@click.option(
    "--url-file",
    type=click.File("rb"),
    metavar="FILE",
    help="Read the URL from the first line of FILE, or with - from stdin. Default: ask.",
)
@click.pass_obj
def add(session: Session, receiver: str, url_file: BinaryIO | None) -> None:
    """Tell a receiver when a warning or an error begins and ends. One that exists gets the new URL.

    RECEIVER is a name of your choice. The URL is one of Apprise, such as
    mailtos://USER:PASSWORD@example.com?to=ADDRESS for mail, or jsons://HOST/PATH for a webhook.
    """
    session.show_result(
        session.run(alerts.add, receiver=receiver, url=read_secret("URL", receiver, url_file))
    )


derive(alert, alerts.test)
derive(alert, alerts.remove)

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
from ctdbpy.cli.ctdbctl.framework.tables import format_local_time, format_table

alert = group("Send warnings and errors by mail, webhook or chat.")


def _format_list(answer: Answer) -> str:
    rows = [
        {
            "receiver": each["receiver"],
            "kind": each["kind"],
            "state": _format_state(each),
            "checked": each["checked_at"] and format_local_time(each["checked_at"]),
        }
        for each in answer["receivers"]
    ]
    table = format_table(rows) or "no receivers; see 'ctdbctl alert add'\n"
    return table + "".join(f"{e['receiver']}: {e['problem']}\n" for e in answer["receivers"] if e["problem"])


def _format_state(receiver: Answer) -> str:
    if not receiver["kind"]:
        return "no URL"
    if receiver["is_failing"]:
        return "failing"
    return "OK" if receiver["state"] == "ok" else "untested"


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
@click.option("--no-replace", is_flag=True, help="Refuse if a receiver has this name.")
@click.pass_obj
def add(session: Session, receiver: str, url_file: BinaryIO | None, no_replace: bool) -> None:
    """Tell a receiver when a warning or an error begins and ends. One that exists gets the new URL.

    RECEIVER is a name of your choice. The URL is one of Apprise, such as
    mailtos://USER:PASSWORD@example.com?to=ADDRESS for mail, or jsons://HOST/PATH for a webhook.
    """
    url = read_secret("URL", receiver, url_file)
    session.show_result(session.run(alerts.add, receiver=receiver, url=url, replace=not no_replace))


derive(alert, alerts.test)
derive(alert, alerts.remove)

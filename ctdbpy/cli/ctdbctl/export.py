# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl export`: NFS exports."""

from __future__ import annotations

from functools import partial
from typing import BinaryIO

import click

from ctdbpy.admin.commands import exports, snapshots
from ctdbpy.admin.nas.file import require_small
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.share import format_rows, format_snapshots, show_list
from ctdbpy.config.parsing.files import decode_text
from ctdbpy.nas.document import BYTES_MAX

export = group("NFS exports.")


def _format_list(answer: Answer) -> str:
    text = format_rows(answer["exports"], "path", "clients")
    for each in answer["exports"]:
        if each.get("mount_path"):
            text += f"{each['path']}: clients mount it as {each['mount_path']}\n"
        if each.get("v4_path") is not None:
            how = f"mount it as {each['v4_path']}" if each["v4_path"] else "cannot reach it"
            text += f"{each['path']}: NFSv4 clients {how}\n"
    return text or "no exports; see 'ctdbctl export add'\n"


derive(export, exports.list_, show=partial(show_list, _format_list))
derive(export, exports.add)
derive(export, exports.set_, positional=["clients"])
derive(export, exports.snapshot)
derive(export, exports.remove)


@export.command()
@supports_api
@click.argument("path", default="")
@click.option("--all", "is_all", is_flag=True, help="All exports that the NFS server has.")
@click.option("--file", type=click.File("rb"), help="Add the exports in the /etc/exports of another server.")
@click.pass_obj
def adopt(session: Session, path: str, is_all: bool, file: BinaryIO | None) -> None:
    """Take over exports that were made by hand, so that ctdbctl can change them.

    Their settings and their clients' mounts stay as they are. Their lines in the server's files become
    comments. One that cannot be adopted goes on as it is, and is named. Of another server's file, all exports
    are added or none.

    PATH: The directory of one, on the nodes.
    """
    source, content = (click.format_filename(file.name), file.read(BYTES_MAX + 1)) if file else ("", b"")
    require_small(len(content), source)
    text = decode_text(content, source)
    session.show_result(session.run(exports.adopt, path=path, all=is_all, text=text, source=source))


@export.command("snapshots")
@supports_api
@click.argument("path")
@click.pass_obj
def list_snapshots(session: Session, path: str) -> None:
    """Show the snapshots of an export, the newest first."""
    session.show(session.run(snapshots.list_, path=path), format_snapshots, verbatim=True)

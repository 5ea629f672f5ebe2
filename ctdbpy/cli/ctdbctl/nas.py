# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl apply` and `dump`: the desired state as one file."""

from __future__ import annotations

from typing import BinaryIO, Final

import click

from ctdbpy.admin.commands import nas
from ctdbpy.admin.nas.file import require_small
from ctdbpy.cli.ctdbctl.domain import user_option
from ctdbpy.cli.ctdbctl.framework.access_changes import format_changes
from ctdbpy.cli.ctdbctl.framework.commands import Answer, CtlCommand
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.secrets import password_option, read_password
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.config.parsing.files import decode_text
from ctdbpy.nas.document import BYTES_MAX

_LISTED_MAX: Final = 40


@click.command("apply", cls=CtlCommand)
@supports_api
@click.argument("file", type=click.File("rb"))
@click.option("--diff", is_flag=True, help="Show each change field by field.")
@click.option("--dry-run", is_flag=True, help="Only check the file, and show what would change.")
@click.option("--prune", is_flag=True, help="Remove what the file lacks. No file or directory is deleted.")
@click.option(
    "--force", is_flag=True, help="Also open a share to all users, or remove all entries of a kind."
)
@user_option
@password_option
@click.option("-y", "--yes", is_flag=True, expose_value=False, hidden=True)
@click.pass_obj
def apply(
    session: Session,
    file: BinaryIO,
    diff: bool,
    dry_run: bool,
    prune: bool,
    force: bool,
    user: str,
    password_file: BinaryIO | None,
) -> int:
    """Make the shares, exports, LUNs, services and the domain as FILE says; - is standard input.

    The change is one transaction. If the file has an error, nothing is changed. If the cluster is as the file
    says, the command says so. A password is needed only to join a domain.
    """
    source = click.format_filename(file.name)
    content = file.read(BYTES_MAX + 1)
    require_small(len(content), source)
    result = session.run(
        nas.apply,
        text=decode_text(content, source),
        source=source,
        prune=prune,
        force=force,
        dry_run=dry_run,
        user=user,
        password=read_password(user, password_file) if password_file else "",
    )

    def format_result(answer: Answer) -> str:
        lines = answer["changes"][:_LISTED_MAX]
        lines += [f"and {more} more"] if (more := len(answer["changes"]) - len(lines)) else []
        entries = result.diff if diff else "".join(f"{each}\n" for each in lines)
        return f"{entries}{format_changes(answer['access'])}{answer['done']}\n"

    session.show(result, format_result, verbatim=True)
    for text in result.failed[:_LISTED_MAX]:
        print_note(f"ctdbctl: {session.format_message(text)}")
    if result.warning:
        print_note(f"WARNING: {session.format_message(result.warning)}")
    return int(bool(result.failed))


@click.command("dump", cls=CtlCommand)
@supports_api
@click.pass_obj
def dump(session: Session) -> None:
    """Print the shares, exports, LUNs, services and the domain, as `apply` takes them.

    No password is printed.
    """
    result = session.run(nas.dump)
    if session.as_json or session.only:
        session.show(result)
        return
    # Not through the session: that would escape characters for the terminal in another way than YAML does.
    click.echo(result.text.encode(), nl=False)
    for warning in result.warnings:
        print_note(f"warning: {warning}")

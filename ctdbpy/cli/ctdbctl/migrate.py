# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl migrate`: change a running cluster of Debian's ctdb over to ctdbpy."""

from __future__ import annotations

import os
import time
from contextlib import closing
from pathlib import Path
from typing import Final

import click

from ctdbpy.admin.migration.completion import complete
from ctdbpy.admin.migration.coordinator import Migration
from ctdbpy.cli.ctdbctl.framework.commands import Answer, CtlCommand, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.config.parsing.values import InvalidValue, ParseContext
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema import storage
from ctdbpy.config.schema.storage import read_storage_driver
from ctdbpy.errors import ClientError, CtdbpyError

_FINISHED: Final = "all nodes have cluster.yaml and secure links"


@click.command(cls=CtlCommand)
@click.argument("package", required=False, type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("--dry-run", is_flag=True, help="Check the nodes and list the differences, but change nothing.")
@click.option(
    "--verify-timeout",
    type=click.IntRange(1, 3600),
    default=90,
    show_default=True,
    metavar="SECONDS",
    help="Go back if the cluster does not serve as before this long after ctdbpyd has started.",
)
@click.option(
    "--storage-driver",
    metavar="DRIVER",
    help=storage.OPTION_HELP,
)
@click.option(
    "--finish",
    is_flag=True,
    help="Also convert the files to cluster.yaml, name the nodes, and secure the links. Without PACKAGE, do "
    "only this.",
)
@yes_option
@click.pass_obj
def migrate(
    session: Session,
    package: Path | None,
    dry_run: bool,
    finish: bool,
    verify_timeout: int,
    storage_driver: str | None,
) -> None:
    """Change a running cluster of Debian's ctdb over to ctdbpy.

    PACKAGE is ctdbpy's .deb file. The command lists what will behave differently, prepares all nodes,
    switches them together, and verifies the result. If that fails, all nodes go back to ctdb.

    Run it as root on one node, from the unpacked package: docs/how-to/coming-from-ctdb.md shows how. Root
    must be able to log in on the other nodes by ssh without a password.
    """

    def progress(text: str) -> None:
        click.echo(f"{time.strftime('%X')} {session.format_message(text)}", err=True)

    if package is None:
        if not finish or dry_run or storage_driver:
            raise click.UsageError("give PACKAGE, or only --finish")
        session.confirm("all nodes get cluster.yaml and a key, and accept only links with that key")
        _finish(session)
        session.done(_FINISHED)
        return
    if storage_driver is not None:
        try:
            storage_driver = read_storage_driver(
                " ".join(storage_driver.split()), ParseContext(Path(), progress)
            )
        except InvalidValue as error:
            raise click.UsageError(f"cannot use storage driver '{storage_driver}': {error}") from None
    with closing(Migration(package, progress)) as migration:
        libraries = migration.connect()
        if libraries and not dry_run:
            session.confirm(
                f"first, apt installs these packages where they are missing: {' '.join(libraries)}"
            )
            migration.install_libraries()
            libraries = []
        differences = [*migration.survey(), *migration.choose_storage_driver(storage_driver)]
        plan = {"nodes": migration.nodes, "missing_packages": libraries, "differences": differences}
        if dry_run:
            session.show(plan, _format_plan)
            return
        click.echo(session.format_message(_format_plan(plan)), err=True)
        session.confirm("all clients will be disconnected, and lose their open files and locks")
        outage_s = migration.switch(verify_timeout)
    if finish:
        _finish(session)
    result = {"outage_s": round(outage_s, 1), "backup": str(migration.directory), "is_finished": finish}
    session.show({**plan, **result}, _format_result)


def _finish(session: Session) -> None:
    try:
        with session.cluster() as cluster:
            notes = complete(cluster, Paths.from_environment(os.environ))
    except CtdbpyError as error:
        raise ClientError(
            f"the nodes keep ctdbpy; after the repair, run 'ctdbctl migrate --finish': {error}"
        ) from None
    for each in notes:
        print_note(f"note: {each}")


def _format_plan(plan: Answer) -> str:
    lines = [f"to migrate: {', '.join(plan['nodes'])}"]
    if plan["missing_packages"]:
        lines.append(f"to install first: {' '.join(plan['missing_packages'])}")
    lines += ["what will behave differently:", *(f"- {each}" for each in plan["differences"])]
    return "\n".join(lines) + "\n"


def _format_result(answer: Answer) -> str:
    return (
        f"all nodes run ctdbpy; they served again after {answer['outage_s']:g} s\n"
        f"each node keeps ctdb's package and a copy of its databases in '{answer['backup']}'\n"
        + f"{_FINISHED}\n" * bool(answer["is_finished"])
        + "next: 'ctdbctl status', and 'After the switch' in docs/how-to/coming-from-ctdb.md\n"
    )

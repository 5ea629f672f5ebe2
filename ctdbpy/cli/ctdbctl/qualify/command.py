# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl qualify`: test whether a file system, the nodes and their network are fit for a cluster.

It starts a worker on each node as `node exec` runs commands: through ssh, or the program that ONNODE_SSH
names. So it needs no daemon, and no daemon has to start programs for another node.
"""

from __future__ import annotations

import ipaddress
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import click

from ctdbpy.admin.qualify import run, saved_reports, table
from ctdbpy.admin.qualify.context import PACES, QualifyOptions
from ctdbpy.admin.qualify.html_report import render_html
from ctdbpy.admin.qualify.pool import WorkerPool
from ctdbpy.admin.qualify.report import Report
from ctdbpy.admin.qualify.report import compare as compare_reports
from ctdbpy.admin.qualify.worker import main as run_worker
from ctdbpy.cli.ctdbctl.framework.commands import NODE, CtlCommand, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.node.hosts import select_hosts
from ctdbpy.cli.ctdbctl.qualify.text_report import format_changes, format_report
from ctdbpy.errors import ClientError
from ctdbpy.system.ssh import Host

#: Exit codes by verdict.
_EXIT_CODES: Final = {"qualified": 0, "not qualified": 3, "not tested": 4}


@click.command(cls=CtlCommand)
@click.argument("path", required=False)
@click.option("--full", "pace", flag_value="full", help="Take some minutes: test longer, and with more load.")
@click.option("--gentle", "pace", flag_value="gentle", help="Keep the load low, for a cluster in use.")
@click.option("--tests", default="", metavar="NAMES", help="Only these tests or groups: locks,data.counter.")
@click.option("--nodes", default="all", metavar="NODES", help="Only these nodes: 0,2-4. Default: all.")
@click.option(
    "-f", "--nodes-file", metavar="FILE", help="The nodes' addresses, if nothing is configured yet."
)
@click.option(
    "--cut-off", type=NODE, metavar="NODE", help="Also cut this node off from the network for a minute."
)
@click.option(
    "--cut-off-time",
    type=click.IntRange(5, 900),
    default=60,
    metavar="SECONDS",
    help="Cut it off for this long instead.",
)
@click.option(
    "--nfs",
    default="",
    metavar="EXPORT",
    help="PATH as NFSv3 clients mount it. With --cut-off, NFS locks are measured, too.",
)
@click.option(
    "--spare-address", default="", metavar="IP/PREFIX", help="Also move this unused address around."
)
@click.option(
    "--html", type=click.Path(path_type=Path), metavar="FILE", help="Write the report as a web page."
)
@click.option("--last", is_flag=True, help="Show the last report again, without testing.")
@click.option("--compare", is_flag=True, help="Show what has changed since the previous report.")
@click.option("--progress", is_flag=True, help="Print each test as it begins, also without a terminal.")
@click.option("--worker", is_flag=True, hidden=True)
@yes_option
@click.pass_obj
def qualify(
    session: Session,
    path: str | None,
    pace: str | None,
    tests: str,
    nodes: str,
    nodes_file: str | None,
    cut_off: int | None,
    cut_off_time: int,
    nfs: str,
    spare_address: str,
    html: Path | None,
    last: bool,
    compare: bool,
    progress: bool,
    worker: bool,
) -> int:
    """Test whether the file system at PATH, the nodes and their network are fit for a cluster.

    The tests take a minute and leave nothing behind. They need no daemon, but root must be able to log in on
    the other nodes without a password. Each node keeps the report. Beside the overall verdict, it has one for
    each use: SMB, NFS, LUNs, and programs on the nodes.

    Exit codes, by the overall verdict: 0 qualified, 3 not qualified, 4 something that the cluster needs was
    not tested.
    """
    if worker:
        return run_worker()
    session.wait = progress or None
    if last or (compare and path is None):
        report = saved_reports.newest(path)
    elif path is None:
        raise click.UsageError("name the directory where the cluster file system is mounted")
    else:
        only = tuple(each.strip() for each in tests.split(",") if each.strip())
        _validate_spare_address(spare_address)
        options = QualifyOptions(
            path, PACES[pace or "quick"], only, cut_off, cut_off_time, spare_address, nfs_export=nfs
        )
        report = _run_tests(session, options, nodes, nodes_file)
    if html is not None:
        _write_html(html, report)
    if compare:
        _show_changes(session, report)
    else:
        session.show(report.as_data(), lambda _answer: format_report(report))
    return _EXIT_CODES[report.verdict]


def _validate_spare_address(address: str) -> None:
    with suppress(ValueError):
        if not address or ("/" in address and ipaddress.ip_interface(address).version == 4):
            return
    raise click.BadParameter(
        f"{address!r} is not an IPv4 address with its prefix length, such as 192.0.2.9/24",
        param_hint="--spare-address",
    )


def _run_tests(session: Session, options: QualifyOptions, which: str, nodes_file: str | None) -> Report:
    if not options.path.startswith("/"):
        raise click.UsageError(
            f"'{options.path}' is not a full path, and nodes have different working directories"
        )
    table.select(options.only)
    hosts = {pnn: Host.at(address) for pnn, address in select_hosts(session, which, nodes_file)}
    if any(pnn == options.cut_off and host.is_local for pnn, host in hosts.items()):
        raise ClientError(
            f"cannot cut node {options.cut_off} off: this program runs there; run it on another node"
        )
    if options.cut_off is not None:
        session.confirm(
            f"node {options.cut_off} will lose all its network connections for {options.cut_off_s:g} s"
        )

    def show_progress(title: str, done: int, count: int, left_s: float) -> None:
        session.progress(f"all tests are done, {left_s:.0f} s left; {done + 1} of {count}: {title}")

    with _interrupt_on_signals():
        pool = WorkerPool()
        session.progress(f"workers run on {len(hosts)} nodes")
        try:
            missing = pool.start(hosts)
            return run.run(pool, replace(options, names=session.names), missing, show_progress)
        finally:
            pool.close()
            session.clear_progress()


@contextmanager
def _interrupt_on_signals() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C: the tests clean up, and there is a report."""
    numbers = (signal.SIGTERM, signal.SIGHUP)
    before = {number: signal.signal(number, signal.default_int_handler) for number in numbers}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _write_html(file: Path, report: Report) -> None:
    try:
        file.write_text(render_html(report), encoding="utf-8")
    except OSError as error:
        raise ClientError(f"cannot write '{file}': {error.strerror}") from error


def _show_changes(session: Session, report: Report) -> None:
    before = saved_reports.previous(report)
    changes = compare_reports(before, report)
    answer = {
        "verdict": report.verdict.value,
        "verdict_before": before.verdict.value,
        "changes": [
            {"subject": each.subject, "before": each.before, "after": each.after} for each in changes
        ],
    }
    session.show(answer, lambda _answer: format_changes(before, report, changes))

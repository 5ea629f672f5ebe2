# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster upgrade`: install a package, patch Samba, or reboot, on one node after the other."""

from __future__ import annotations

import os
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from ctdbpy.cli.ctdbctl.cluster.group import cluster
from ctdbpy.cli.ctdbctl.framework.commands import yes_option
from ctdbpy.cli.ctdbctl.framework.drain_options import clients_limit_option, give_up_option
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.errors import ClientError
from ctdbpy.host.process.package_snapshot import PackageSnapshot


@cluster.command("upgrade")
@click.argument(
    "file", metavar="[PACKAGE]", required=False, type=click.Path(exists=True, dir_okay=False, path_type=Path)
)
@click.option("--samba", is_flag=True, help="Install the patches of Samba that apt offers.")
@click.option(
    "--reboot", is_flag=True, help="Reboot each host. This one comes last, after the command has ended."
)
@click.option("--dry-run", is_flag=True, help="Check all nodes and show the order, but change nothing.")
@clients_limit_option
@give_up_option
@click.option("--force", is_flag=True, help="Go on even if a service ends while a node is out.")
@yes_option
@click.pass_obj
def upgrade(
    session: Session,
    file: Path | None,
    samba: bool,
    reboot: bool,
    dry_run: bool,
    clients_limit_s: float,
    give_up: bool,
    force: bool,
) -> None:
    """Install a Debian package of ctdbpy, patch Samba, or reboot, node by node, while the cluster serves.

    Run it on a node, as root. Root must be able to log in on the others by ssh without a password. All nodes
    are checked first. Then each is drained, upgraded, restarted, resumed and checked. The command stops at
    the first doubt. Repeat it to go on: it skips the nodes that are done. An arbiter gets the package first.
    """
    # Imported here because they load libtdb, which the other commands of this group do not need.
    from ctdbpy.maintenance.departure import describe_deadline
    from ctdbpy.maintenance.packages import Package
    from ctdbpy.maintenance.upgrade import RollingUpgrade

    if not (file or samba or reboot):
        raise click.UsageError("give a PACKAGE, --samba or --reboot")
    package = Package.read(file) if file else None
    if os.geteuid() != 0:
        raise ClientError("cannot upgrade the cluster: run this as root")
    rolling = RollingUpgrade(
        session.connect,
        package,
        lambda text: print_note(session.format_message(text)),
        force=force,
        samba=samba,
        reboot=reboot,
        clients_limit_s=clients_limit_s,
        give_up=give_up,
    )
    with ExitStack() as stack:
        try:
            plans = rolling.prepare(stack)
        except ClientError as error:
            raise ClientError(f"nothing was changed: {error}") from None
        pending = [each.host.pnn for each in plans if not each.is_done]
        order = ", ".join([*["the arbiter"] * bool(rolling.arbiter), *(f"node {pnn}" for pnn in pending)])
        goal = " and ".join([*([package.version] if package else []), *["the newest Samba"] * samba])
        work = " and ".join([*[f"get {goal}"] * bool(goal), *["reboot"] * reboot])
        if not order:
            text = f"all nodes run {goal} already"
        elif dry_run:
            text = f"all checks passed; the nodes would {work} in this order: {order}"
        else:
            warnings = "".join(f". WARNING: {each}" for each in rolling.warnings)
            deadline = describe_deadline(clients_limit_s, gives_up=give_up)
            session.confirm(f"these nodes will be drained and {work} in turn: {order}; {deadline}{warnings}")
            _import_from_copy(stack)
            rolling.run(plans)
            text = f"all nodes run {goal}" if goal else "all nodes have rebooted"
    if rolling.own_reboot:
        rolling.own_reboot.begin_reboot()
        text = "the other nodes are done; this host reboots now: check it with 'ctdbctl status --check'"
    session.done(text, version=package and package.version, nodes=pending, warnings=rolling.warnings)


def _import_from_copy(stack: ExitStack) -> None:
    """The upgrade replaces the files from which this process imports. Some directories may be `noexec`."""
    directories = [
        Path(stack.enter_context(TemporaryDirectory(prefix="ctdbpy-", dir=parent)))
        for parent in ("/run", "/var/tmp", "/var/lib/ctdb")
    ]
    stack.callback(PackageSnapshot.create(directories, is_whole=True).remove)

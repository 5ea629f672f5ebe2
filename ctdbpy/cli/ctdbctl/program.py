# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl`: the entry point and global options. Each group of commands has a module of its own.

Exit codes: 0 success, 1 failure (one line on stderr says why), 2 wrong usage.
`node status` and `node exec` have further exit codes, which their help explains.
"""

from __future__ import annotations

import atexit
import errno
import gc
import os
import sys
from collections.abc import Sequence
from typing import Final

import click

import ctdbpy
from ctdbpy.cli.ctdbctl.framework.commands import LazyGroup
from ctdbpy.cli.ctdbctl.framework.session import TIMEOUT_S, Session
from ctdbpy.config.paths import Paths
from ctdbpy.errors import CtdbpyError

EXIT_FAILED: Final = 1

_GC_THRESHOLD: Final = 50_000
_WRITE_ERRORS: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO)

#: Commands and groups, as for `LazyGroup`. The help texts are here so that --help need not import modules.
_COMMANDS: Final = {
    "status": ("status", "Show the cluster at a glance."),
    "why": ("why", "Explain the state of a node, an address, a file or a client."),
    "explain": ("explain", "Explain the code of a problem."),
    "risk": ("risk", "Settings that endanger data, locks or access."),
    "clients": ("clients", "Show who is connected to which node."),
    "files": ("clients", "Show the files that SMB clients have open or locked."),
    "close": ("clients", "Close an open file by force."),
    "events": ("why", "Show what happened to nodes, and who changed the NAS."),
    "usage": ("usage", "Show throughput, clients and space over the last day."),
    "top": ("top.command", "Show live cluster activity."),
    "page": ("page", "Log in to the web UI, or open it to the network."),
    "node": ("node.group", "Nodes: states, draining, roles, counters, running commands."),
    "ip": ("ip.group", "Public addresses, their interfaces and connections."),
    "share": ("share", "SMB shares."),
    "export": ("export", "NFS exports."),
    "lun": ("lun", "iSCSI disks."),
    "user": ("user", "Local users and their SMB passwords."),
    "group": ("user", "Local groups."),
    "alert": ("alert", "Send warnings and errors by mail, webhook or chat."),
    "apply": ("nas", "Apply shares, exports and LUNs from a YAML file."),
    "dump": ("nas", "Print shares, exports and LUNs as such a file."),
    "db": ("db.group", "Databases, their records, backups and modes."),
    "domain": ("domain", "Join or leave an Active Directory domain."),
    "script": ("script", "Event scripts: show their results, run and enable them."),
    "tunable": ("tunable", "Settings that can be changed while the daemon runs."),
    "demo": ("demo", "Try a cluster of three daemons on this host, without root."),
    "serve": ("serve", "Make this host a NAS of one node."),
    "move-files": ("move_files", "Move a single server's files to the cluster file system."),
    "cluster": ("cluster.group", "Create and upgrade a cluster; its key, lock and sites."),
    "arbiter": ("arbiter", "The arbiter: a third vote for a cluster of two nodes."),
    "fence": ("fence", "Fence devices, which power off lost nodes."),
    "o2cb": ("o2cb.group", "OCFS2's own cluster stack: settings, nodes, heartbeats."),
    "config": ("config.group", "Show, check, change, import and apply the configuration."),
    "migrate": ("migrate", "Change a running cluster of Debian's ctdb over to ctdbpy."),
    "qualify": ("qualify.command", "Test whether file system, nodes and network are fit for a cluster."),
    "backup": ("backup.group", "Back up the whole cluster into one file, or restore it."),
    "system": ("system", "After pip: install units, event scripts and links on this host."),
    "api": ("api", "Who may use the cluster's API over the network."),
    "log": ("log", "The daemon's log."),
    "support-bundle": ("support_bundle", "Collect diagnostic data in one file."),
    "completion": ("completion", "Print a shell completion script."),
    "help": ("about", "Show the help of a command; with --all, list every command."),
    "version": ("about", "Show the version of this program."),
}
_SECTIONS: Final = {
    "See what is going on": (
        "status",
        "why",
        "explain",
        "risk",
        "clients",
        "files",
        "events",
        "usage",
        "top",
        "page",
    ),
    "Run the file service": (
        "share",
        "export",
        "lun",
        "user",
        "group",
        "domain",
        "apply",
        "dump",
        "close",
        "node",
        "ip",
    ),
    "Set up and maintain": (
        "demo",
        "serve",
        "move-files",
        "cluster",
        "arbiter",
        "migrate",
        "config",
        "script",
        "fence",
        "backup",
        "alert",
        "api",
        "qualify",
    ),
    "Troubleshoot": ("log", "db", "support-bundle", "help", "version"),
}


@click.group(
    cls=LazyGroup,
    rows=_COMMANDS,
    sections=_SECTIONS,
    plumbing=("tunable", "o2cb", "system", "completion"),
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog="Exit codes: 0 success, 1 failure, 2 wrong usage.",
)
@click.option(
    "--socket", metavar="PATH", help="The daemon's socket. Default: CTDB_SOCKET, or /run/ctdb/ctdbd.socket."
)
@click.option(
    "--api",
    metavar="HOST[,HOST]",
    default="",
    help="Ask the API of these nodes, from any computer. It needs credentials: see 'ctdbctl api grant'.",
)
@click.option(
    "--credentials",
    metavar="FILE",
    help="The credentials for --api. Default: CTDBPY_CREDENTIALS, or ~/.config/ctdbpy/credentials.pem.",
)
@click.option(
    "--timeout",
    type=click.FloatRange(0.1, 3600),
    default=TIMEOUT_S,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for an answer.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option(
    "--only", default="", metavar="FIELD", help="Print only this field of the answer, one value per line."
)
@click.version_option(ctdbpy.__version__, prog_name="ctdbctl", message="%(prog)s %(version)s")
@click.pass_context
def ctdbctl(
    context: click.Context,
    socket: str | None,
    api: str,
    credentials: str | None,
    timeout: float,
    as_json: bool,
    only: str,
) -> None:
    """Inspect and manage the cluster through this node's ctdbpy daemon.

    \b
    Examples:
      ctdbctl status                          # Does the cluster serve?
      ctdbctl share add docs /clusterfs/docs  # Share a folder by SMB.
      ctdbctl node drain 2                    # Take node 2 out for maintenance.
    """
    if context.resilient_parsing:  # a shell completes a word
        return
    session = context.ensure_object(Session)
    session.socket = socket or str(Paths.from_environment(os.environ).socket)
    session.api, session.credentials = tuple(filter(None, map(str.strip, api.split(",")))), credentials
    session.timeout_s, session.as_json, session.only = timeout, as_json, only


def start() -> int:
    """The program's entry point."""
    # Imports make many objects and no garbage. Collections would take a seventh of a command's CPU time.
    gc.set_threshold(_GC_THRESHOLD)
    atexit.register(gc.freeze)
    return main()


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command. Returns its exit code."""
    if sys.stdout is None:  # closed by the parent process: run the command anyway
        sys.stdout = open(os.devnull, "w")  # noqa: SIM115
    session = Session()
    try:
        code = _run(argv, session)
        sys.stdout.flush()
    except BrokenPipeError:
        # The reader, such as `head`, has closed the pipe. Python would fail again when it flushes at exit.
        _discard_output()
        return EXIT_FAILED
    except OSError as error:
        # Only failures to write the answer are handled here. Commands report errors of their own files.
        if error.errno not in _WRITE_ERRORS or error.filename is not None:
            raise
        _discard_output()
        sys.stderr.write(f"ctdbctl: cannot write the answer: {error.strerror}\n")
        return EXIT_FAILED
    finally:
        session.close()
    return code


def _run(argv: Sequence[str] | None, session: Session) -> int:
    """Run the command, and report its error, if any."""
    try:
        code = ctdbctl.main(argv, prog_name="ctdbctl", standalone_mode=False, obj=session)
    except CtdbpyError as error:
        sys.stdout.flush()
        sys.stderr.write(f"ctdbctl: {session.format_message(str(error))}\n")
        session.show_error(session.format_message(str(error)), EXIT_FAILED)
        return EXIT_FAILED
    except click.ClickException as error:
        error.show()
        # Parsing may have failed before it reached this option.
        session.as_json |= "--json" in (sys.argv if argv is None else argv)
        session.show_error(error.format_message(), error.exit_code)
        return error.exit_code
    except click.Abort as abort:
        if isinstance(abort.__cause__, KeyboardInterrupt):
            sys.stderr.write(
                "ctdbctl: interrupted; a change that has begun may go on: see 'ctdbctl status'\n"
            )
        return EXIT_FAILED
    return code if isinstance(code, int) else 0


def _discard_output() -> None:
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())

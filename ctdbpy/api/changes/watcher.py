# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbpy-watch`: reports to the APIs of all nodes which files of a directory this node changes.

It is a process of its own for two reasons. fanotify needs CAP_SYS_ADMIN, which a network server should
not have. And if the file system hangs, only the watcher hangs: the APIs notice that and tell the caches.
"""

from __future__ import annotations

import argparse
import itertools
import logging
import os
import secrets
import signal
import sys
from collections.abc import Sequence
from contextlib import closing
from typing import Final

from ctdbpy.api.changes.tree import JUST_STARTED, TreeWatcher
from ctdbpy.client.connection import Connection
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError
from ctdbpy.wire.changes import ChangeReport
from ctdbpy.wire.constants import BROADCAST_CONNECTED
from ctdbpy.wire.srvids import SRVID_CHANGES

log = logging.getLogger("ctdbpy.watch")

#: Without changes, the watcher sends an empty report at this interval.
HEARTBEAT_S: Final = 0.25
_RETRY_S: Final = 1.0
_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)


def main(argv: Sequence[str] | None = None) -> int:
    """Watch until SIGINT or SIGTERM."""
    parser = _parser()
    args = parser.parse_args(argv)
    if not args.directory or not args.directory.isprintable():
        parser.error(f"cannot watch {args.directory!r}: that is not a printable path")
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    for number in _STOP_SIGNALS:
        signal.signal(number, lambda _number, _frame: sys.exit(0))
    socket = args.socket or Paths.from_environment(os.environ).socket
    last_logged = ""
    while True:
        try:
            with Connection(socket) as daemon, closing(TreeWatcher(os.path.abspath(args.directory))) as tree:
                last_logged = ""
                _report(daemon, tree)
        except ClientError as error:
            if str(error) != last_logged:
                last_logged = str(error)
                log.warning("not watching: %s", last_logged)
        if signal.sigtimedwait(_STOP_SIGNALS, _RETRY_S):
            return 0


def _report(daemon: Connection, tree: TreeWatcher) -> None:
    """Report until the daemon is gone. Raises ClientError."""
    session, last_logged = secrets.randbits(64), JUST_STARTED
    for number in itertools.count():
        batch = tree.poll()
        as_of_us = int(batch.as_of_s * 1e6)
        report = ChangeReport(session, number, as_of_us, batch.root, tree.path, batch.problem, batch.inodes)
        daemon.message(BROADCAST_CONNECTED, SRVID_CHANGES, report.pack())
        if batch.problem != last_logged:
            last_logged = batch.problem
            if not last_logged:
                log.info("watching '%s'", tree.path)
            elif last_logged != JUST_STARTED:
                log.warning("changes in '%s' may be missed: %s", tree.path, last_logged)
        tree.wait(HEARTBEAT_S)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="ctdbpy-watch",
        description="Tell caches at branch offices which files this node changes. Run it on every node.",
    )
    parser.add_argument("directory", metavar="DIRECTORY", help="an exported directory, or one above it")
    parser.add_argument(
        "--socket", help="the daemon's socket (default: CTDB_SOCKET, or /run/ctdb/ctdbd.socket)"
    )
    return parser


if __name__ == "__main__":
    sys.exit(main())

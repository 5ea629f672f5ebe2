# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbd`: starts the daemon with upstream's command name and options.

Container tools and cluster resource agents start the daemon this way. Without `--interactive` it goes into
the background.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Sequence

import ctdbpy
from ctdbpy.config.parsing.loglevels import LOG_LEVELS, parse_log_level
from ctdbpy.daemon.start import run
from ctdbpy.host.process.container_init import fork_if_pid_1
from ctdbpy.host.process.daemonize import Daemonizer
from ctdbpy.store.workers.pdeathsig import set_name


def main(argv: Sequence[str] | None = None) -> int:
    """Run the daemon; returns its exit code."""
    parser = argparse.ArgumentParser(
        prog="ctdbd",
        description="The daemon of a ctdbpy node, started as Samba's ctdbd is. See ctdbpyd(8).",
    )
    parser.add_argument("-i", "--interactive", action="store_true", help="don't fork, log to stderr")
    parser.add_argument(
        "-d",
        "--debug",
        "--debuglevel",
        type=_log_level,
        metavar="LEVEL",
        help="in place of [logging] log level",
    )
    parser.add_argument("--version", action="version", version=f"ctdbd {ctdbpy.__version__}")
    options = parser.parse_args(argv)
    # Watch scripts run `pgrep -x ctdbd`. Without this, the name is that of the file which started Python.
    set_name("ctdbd")
    # A container ends when its process 1 ends, so process 1 must stay in the foreground.
    in_foreground = options.interactive or os.getpid() == 1
    fork_if_pid_1()
    started = None if in_foreground else Daemonizer().notify_started
    return run(is_interactive=options.interactive, log_level=options.debug, on_started=started)


def _log_level(text: str) -> int:
    level = parse_log_level(text)
    if level is None:
        raise argparse.ArgumentTypeError(f"'{text}' is none of 0 to 10 or {', '.join(LOG_LEVELS)}")
    return level


if __name__ == "__main__":
    sys.exit(main())

# SPDX-License-Identifier: GPL-3.0-or-later
"""Starts the daemon's helper processes: same interpreter, same package, connected by a socket pair."""

from __future__ import annotations

import logging
import os
import signal
import socket
import sys
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

import ctdbpy
from ctdbpy.errors import HostError
from ctdbpy.host.process.children import Child, Children
from ctdbpy.host.process.package_snapshot import PackageSnapshot

log = logging.getLogger("ctdbpy.daemon")


def snapshot_package(directories: Iterable[Path]) -> Callable[[], None]:
    """Make all helpers run this daemon's release, even after an upgrade. Returns the function that cleans up.

    Lock the pid file first: no other daemon may use these directories.
    """
    try:
        snapshot = PackageSnapshot.create(directories)
    except HostError as error:
        log.warning(
            "%s; restart ctdbpyd at once after each upgrade, because helpers of another release "
            "may not understand it",
            error,
        )
        return lambda: None
    log.info("helper processes run from '%s', so upgrades do not change them", snapshot.root)
    return snapshot.remove


def helper_command(module: str, *arguments: str) -> tuple[tuple[str, ...], dict[str, str]]:
    """The command and the environment that run a module of this daemon's package."""
    # Import nothing from the working directory (-P) or from site-packages (-S): helpers need only the
    # daemon's own package, which PYTHONPATH has.
    argv = (sys.executable, "-S", "-P", "-m", module, *arguments)
    return argv, {**os.environ, "PYTHONPATH": str(Path(ctdbpy.__path__[0]).parent)}


def start_helper(
    children: Children,
    module: str,
    *arguments: str,
    death_signal: signal.Signals = signal.SIGKILL,
    environ: Mapping[str, str] | None = None,
) -> tuple[Child, socket.socket]:
    """Start `python -m module 0 ARGUMENTS`. Returns it and our end of its non-blocking socket.

    environ: Variables in addition to the daemon's. Raises HostError.

    The helper gets its end as standard input. `select` in the helper takes only descriptors below 1024, and a
    daemon with a thousand clients has none of these free.
    """
    argv, variables = helper_command(module, "0", *arguments)
    environ = {**variables, **(environ or {}), "PYTHONPATH": variables["PYTHONPATH"]}
    try:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    except OSError as error:
        raise HostError(f"cannot start '{module}': {error.strerror}") from error
    with theirs:
        try:
            child = children.spawn(
                argv, environ=environ, stdin=theirs.fileno(), stdout=None, death_signal=death_signal
            )
        except OSError as error:
            ours.close()
            raise HostError(f"cannot start '{module}': {error.strerror}") from error
        except HostError:
            ours.close()
            raise
    ours.setblocking(False)
    return child, ours

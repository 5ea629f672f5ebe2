# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads large cluster files in a separate process.

Parsing YAML takes one second for each 200 KB. In a thread it would still block the daemon, because Python
runs one thread at a time, and the daemon has to answer clients and other nodes.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from pathlib import Path
from typing import Final

import ctdbpy
from ctdbpy.config.configuration import Configuration, load, load_cluster
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ConfigError

#: In bytes. Parsing a smaller file takes less time than starting a process.
SMALL_BYTES: Final = 32 * 1024
_LIMIT_S: Final = 60.0


def load_kept(paths: Paths, number: int) -> Configuration:
    """Like `configuration.load`. Raises ConfigError."""
    try:
        size = paths.cluster.stat().st_size
    except OSError:
        size = 0
    return load(paths, number=number) if size <= SMALL_BYTES else _elsewhere(None, "", paths, number)


def load_given(text: str, source: str, paths: Paths, number: int) -> Configuration:
    """Like `configuration.load_cluster`. Raises ConfigError."""
    if len(text) <= SMALL_BYTES:
        return load_cluster(text, source, paths, number=number)
    return _elsewhere(text, source, paths, number)


def _elsewhere(text: str | None, source: str, paths: Paths, number: int) -> Configuration:
    # Not `__file__`: the daemon runs from its own copy of the package, which upgrades do not replace.
    environ = {**os.environ, "PYTHONPATH": str(Path(ctdbpy.__path__[0]).parent)}
    try:
        done = subprocess.run(
            [sys.executable, "-P", "-m", "ctdbpy.config.parse_subprocess"],
            input=pickle.dumps((text, source, paths, number)),
            stdout=subprocess.PIPE,
            env=environ,
            timeout=_LIMIT_S,
            check=True,
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise ConfigError(f"cannot read the cluster file in a separate process: {error}") from error
    found: Configuration | str = pickle.loads(done.stdout)
    if isinstance(found, str):
        raise ConfigError(found)
    return found


def main() -> None:
    """Read the request from standard input, and write the configuration or the error to standard output."""
    text, source, paths, number = pickle.load(sys.stdin.buffer)
    found: Configuration | str
    try:
        found = (
            load(paths, number=number) if text is None else load_cluster(text, source, paths, number=number)
        )
    except ConfigError as error:
        found = str(error)
    sys.stdout.buffer.write(pickle.dumps(found))


if __name__ == "__main__":
    main()

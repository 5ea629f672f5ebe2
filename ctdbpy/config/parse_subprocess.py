# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads large cluster files in a separate process.

Parsing YAML takes one second for each 200 KB. In a thread it would still block the daemon, because Python
runs one thread at a time, and the daemon has to answer clients and other nodes.
"""

from __future__ import annotations

import pickle
import sys
from pathlib import Path
from typing import Final

import ctdbpy
from ctdbpy.config.configuration import Configuration, load, load_cluster
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ConfigError, ProgramError
from ctdbpy.programs import run_program

#: In bytes. Parsing a smaller file takes less time than starting a process.
IN_PROCESS_BYTES_MAX: Final = 32 * 1024
_TIMEOUT_S: Final = 60.0


def load_stored(paths: Paths, number: int) -> Configuration:
    """Like `configuration.load`. Raises ConfigError."""
    try:
        size = paths.cluster.stat().st_size
    except OSError:
        size = 0
    return (
        load(paths, number=number)
        if size <= IN_PROCESS_BYTES_MAX
        else _load_in_subprocess(None, "", paths, number)
    )


def load_text(text: str, source: str, paths: Paths, number: int) -> Configuration:
    """Like `configuration.load_cluster`. Raises ConfigError."""
    if len(text) <= IN_PROCESS_BYTES_MAX:
        return load_cluster(text, source, paths, number=number)
    return _load_in_subprocess(text, source, paths, number)


def _load_in_subprocess(text: str | None, source: str, paths: Paths, number: int) -> Configuration:
    # Not `__file__`: the daemon runs from its own copy of the package, which upgrades do not replace.
    environ = {"PYTHONPATH": str(Path(ctdbpy.__path__[0]).parent)}
    argv = [sys.executable, "-P", "-m", "ctdbpy.config.parse_subprocess"]
    request = pickle.dumps((text, source, paths, number))
    try:
        process = run_program(argv, input=request, environ=environ, timeout_s=_TIMEOUT_S, check=True)
    except ProgramError as error:
        raise ConfigError(f"cannot read the cluster file in a separate process: {error.reason}") from error
    result: Configuration | str = pickle.loads(process.stdout)
    if isinstance(result, str):
        raise ConfigError(result)
    return result


def main() -> None:
    """Read the request from standard input, and write the configuration or the error to standard output."""
    text, source, paths, number = pickle.load(sys.stdin.buffer)
    result: Configuration | str
    try:
        result = (
            load(paths, number=number) if text is None else load_cluster(text, source, paths, number=number)
        )
    except ConfigError as error:
        result = str(error)
    sys.stdout.buffer.write(pickle.dumps(result))


if __name__ == "__main__":
    main()

# SPDX-License-Identifier: GPL-3.0-or-later
"""The command line of `ctdbpy-arbiter`."""

from __future__ import annotations

import argparse
import logging
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import ctdbpy
from ctdbpy.arbiter.clusters import ClusterFiles
from ctdbpy.arbiter.server import ArbiterServer, describe, listen, log
from ctdbpy.config.parsing.files import FILE_BYTES_MAX, decode_text
from ctdbpy.errors import CtdbpyError
from ctdbpy.wire.arbiter import PORT
from ctdbpy.wire.cluster_keys import parse_keys


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command. Returns its exit code."""
    parser = _parser()
    args = parser.parse_args(argv)
    files = ClusterFiles(args.keys, args.state)
    try:
        match args.command:
            case "serve":
                if not 0 < args.port < 1 << 16:
                    parser.error(f"{args.port} is no port")
                _serve(files, args.address, args.port)
            case "add":
                text = decode_text(sys.stdin.buffer.read(FILE_BYTES_MAX), "standard input", is_secret=True)
                key = parse_keys(text, "standard input")[0]
                files.add(key)
                sys.stdout.write(f"cluster {key.id} is added\n")
            case "remove":
                files.remove(args.id.lower())
            case _:
                sys.stdout.writelines(
                    f"{each}  {describe(files.read_record(each))}\n" for each in files.ids()
                )
    except CtdbpyError as error:
        sys.stderr.write(f"ctdbpy-arbiter: {error}\n")
        return 1
    except OSError as error:
        sys.stderr.write(f"ctdbpy-arbiter: cannot use '{error.filename}': {error.strerror}\n")
        return 1
    return 0


def _serve(files: ClusterFiles, address: str, port: int) -> None:
    logging.basicConfig(level=logging.INFO, format="%(levelname)s: %(message)s")
    with listen(address, port) as udp, suppress(KeyboardInterrupt):
        log.info("ctdbpy-arbiter %s listens on UDP port %d", ctdbpy.__version__, port)
        ArbiterServer(files).serve(udp)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="ctdbpy-arbiter", description="The third vote for two nodes.")
    parser.add_argument("--version", action="version", version=f"%(prog)s {ctdbpy.__version__}")
    parser.add_argument(
        "--keys",
        type=Path,
        default="/etc/ctdbpy-arbiter",
        help="directory of the keys (default: %(default)s)",
    )
    parser.add_argument(
        "--state",
        type=Path,
        default="/var/lib/ctdbpy-arbiter",
        help="directory of the records (default: %(default)s)",
    )
    commands = parser.add_subparsers(dest="command", required=True)
    serve = commands.add_parser("serve", help="answer the nodes of all clusters")
    serve.add_argument("--address", default="", help="where to listen (default: on all addresses)")
    serve.add_argument("--port", type=int, default=PORT, help="(default: %(default)s)")
    commands.add_parser("add", help="serve the cluster whose arbiter.key is on standard input")
    commands.add_parser("remove", help="forget a cluster").add_argument("id", help="as 'list' shows it")
    commands.add_parser("list", help="show the clusters")
    return parser

# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbpy-cache`: mounts a remote NFS export, and caches its files on the local disk."""

from __future__ import annotations

import argparse
import itertools
import json
import logging
import logging.handlers
import math
import os
import re
import signal
import sys
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from ctdbpy.cache import control, fstab, reports
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.host.process.sd_notify import Notifier
from ctdbpy.wire.text import printable

_UNITS: Final = {"": 1, "K": 1 << 10, "M": 1 << 20, "G": 1 << 30, "T": 1 << 40}
_NFS_PORT: Final = 2049
_LOG_FORMAT: Final = "ctdbpy-cache: %(message)s"


def main(argv: Sequence[str] | None = None) -> int:
    """Run the program. Returns its exit code."""
    words = list(sys.argv[1:] if argv is None else argv)
    if words and "/" in words[0]:  # mount(8) gives a source where people give a command
        words = fstab.translate(words)
    args = _parser().parse_args(words)
    try:
        code: int = args.run(args)
    except CtdbpyError as error:
        _print_error(str(error))
        return 1
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 128 + signal.SIGPIPE
    return code


def size(text: str) -> int:
    """Bytes from `500M` or `1.5 GB`. Raises ArgumentTypeError."""
    found = re.fullmatch(r"(\d+(?:\.\d+)?) *([KMGT]?)(?:I?B)?", text.strip().upper())
    if not found or float(found[1]) * _UNITS[found[2]] >= 1 << 63:
        raise argparse.ArgumentTypeError(f"'{text}' is not a size like 500M or 20G")
    return int(float(found[1]) * _UNITS[found[2]])


def source(text: str) -> tuple[str, str]:
    """Host and path from `nas:/export`, `[2001:db8::1]:/export` or `/mnt/nas`. Raises ArgumentTypeError."""
    if found := re.fullmatch(r"(?:\[(?P<six>[^]]+)\]|(?P<host>[^:/]+)):(?P<path>/.*)", text):
        return found["six"] or found["host"], found["path"]
    if not os.path.isdir(text):
        raise argparse.ArgumentTypeError(f"'{text}' is neither HOST:/PATH nor a directory")
    return "", os.path.realpath(text)


def port(text: str) -> int:
    """A TCP port. Raises ArgumentTypeError."""
    if not text.strip().isdecimal() or int(text) > 0xFFFF:
        raise argparse.ArgumentTypeError(f"'{text}' is not a port")
    return int(text)


def address(text: str) -> tuple[str, int]:
    """Host and port from `9726` or `192.0.2.1:9726`. Raises ArgumentTypeError."""
    host, _, number = text.rpartition(":")
    return host.strip("[]") or "127.0.0.1", port(number)


def amount(text: str) -> float:
    """A number that is not negative. Raises ValueError or ArgumentTypeError."""
    if not 0 <= float(text) < math.inf:
        raise argparse.ArgumentTypeError(f"'{text}' is not a number of 0 or more")
    return float(text)


def _mount(args: argparse.Namespace) -> int:
    args.place, args.cache = os.path.realpath(args.place), os.path.realpath(args.cache)
    args.credentials = args.credentials and os.path.abspath(args.credentials)
    _check(args)
    # libfuse forks to run mount(8). gRPC's fork handlers can abort that child while a call is in progress.
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
    try:
        from ctdbpy.cache import mount_process
    except ImportError as error:
        raise ServiceError(
            f"cannot mount: the cache needs libnfs 4 or 5 and libfuse 3 at build time: {error}"
        ) from None
    logging.basicConfig(level=logging.INFO, format=_LOG_FORMAT)
    os.chdir("/")
    if args.foreground:
        notifier = Notifier.from_environment(os.environ)
        return mount_process.serve(args, lambda: notifier.ready(f"mounted {args.place}"))
    ready, mounted = os.pipe()
    if os.fork():
        os.close(mounted)
        # The child closes its end when it fails. It has printed the error.
        return 0 if os.read(ready, 1) else 1
    os.close(ready)
    os.setsid()
    return mount_process.serve(args, lambda: _detach(mounted))


def _check(args: argparse.Namespace) -> None:
    host, path = args.source
    if Path(args.cache).is_relative_to(args.place):
        raise ServiceError(f"cannot keep the cache in '{args.cache}': that is below the mount point")
    if args.credentials and not args.api:
        raise ServiceError("cannot use --credentials without --api")
    if not host and args.write_back:
        raise ServiceError("cannot use --write-back for a directory: mount the export as HOST:/PATH")
    if not host and Path(args.place).is_relative_to(path):
        raise ServiceError(f"cannot mount at '{args.place}': that is inside the source")


def _detach(mounted: int) -> None:
    """Log to syslog from now on. A caller that reads our output waits until we close it."""
    with suppress(OSError):
        handler = logging.handlers.SysLogHandler("/dev/log", logging.handlers.SysLogHandler.LOG_DAEMON)
        logging.basicConfig(level=logging.INFO, format=_LOG_FORMAT, handlers=[handler], force=True)
    # Exceptions in threads and in callbacks of libfuse would go to the closed standard error.
    threading.excepthook = sys.unraisablehook = _log_exception
    with open(os.devnull, "r+b") as devnull:
        for stream in range(3):
            os.dup2(devnull.fileno(), stream)
    with suppress(BrokenPipeError):
        os.write(mounted, b"+")
    os.close(mounted)


def _log_exception(caught: Any) -> None:
    logging.critical("internal error", exc_info=caught.exc_value)


def _status(args: argparse.Namespace) -> int:
    mount_point, _rest = control.locate(args.place)
    status = next(control.send_request(mount_point))
    _print_lines(
        json.dumps(status, indent=2).splitlines() if args.json else reports.status_lines(status, mount_point)
    )
    return 0


def _top(args: argparse.Namespace) -> int:
    mount_point, _rest = control.locate(args.place)
    interval_s = max(args.interval, 0.1)
    before = next(control.send_request(mount_point, command="top", for_s=interval_s + 5))
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
    for _ in range(args.count) if args.count else itertools.count():
        if signal.sigtimedwait([signal.SIGINT], interval_s):
            break
        now = next(control.send_request(mount_point, command="top", for_s=interval_s + 5))
        if sys.stdout.isatty():
            print("\033[H\033[2J", end="")
        _print_lines([*reports.top_lines(before, now, mount_point), ""])
        before = now
    return 0


def _walk(args: argparse.Namespace) -> int:
    code = 0
    for path in args.paths:
        mount_point, rest = control.locate(path)
        try:
            os.stat(mount_point if args.command == "unpin" else path)
        except OSError as error:
            if not isinstance(error, PermissionError):  # the cache reads each file as its owner
                raise ServiceError(f"cannot read '{path}': {error.strerror}") from None
        progress = None
        for progress in control.send_request(mount_point, command=args.command, path=rest):
            if sys.stderr.isatty():
                print(f"\033[K{reports.progress_line(progress)}", end="\r", file=sys.stderr, flush=True)
        _print_lines([f"{path}: {reports.progress_line(progress) if progress else 'not pinned'}"])
        if progress and progress["failures"]:
            others = f" (and {progress['failures'] - 1} more)" if progress["failures"] > 1 else ""
            _print_error(f"cannot {args.command} {progress['failure']}{others}")
            code = 1
    return code


def _conflicts(args: argparse.Namespace) -> int:
    mount_point, _rest = control.locate(args.place)
    conflicts = [
        each | {name: os.path.join(mount_point, each[name]) for name in ("path", "copy") if each[name]}
        for each in control.send_request(mount_point, command="conflicts", clears=args.clear)
    ]
    if args.json:
        print(json.dumps(conflicts, indent=2))
    else:
        _print_lines(
            [line for each in conflicts for line in reports.conflict_lines(each)] or ["no conflicts"]
        )
    return 0


def _print_lines(lines: Iterable[str]) -> None:
    print("\n".join(map(printable, lines)), flush=True)


def _print_error(text: str) -> None:
    print(f"ctdbpy-cache: {printable(text)}", file=sys.stderr)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="ctdbpy-cache",
        description="Mount a remote NFS export, and cache its files on the local disk.",
    )
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    _add_mount(commands.add_parser("mount", help="mount an export"))
    status = commands.add_parser("status", help="show a mount's freshness and statistics")
    top = commands.add_parser("top", help="show the busiest files continuously")
    conflicts = commands.add_parser("conflicts", help="list the conflicts of --write-back")
    for command, run in ((status, _status), (top, _top), (conflicts, _conflicts)):
        command.set_defaults(run=run)
        command.add_argument("place", metavar="DIRECTORY", help="where it is mounted")
    status.add_argument("--json", action="store_true", help="print all statistics as JSON")
    top.add_argument("--interval", type=amount, default=2.0, metavar="SECONDS", help="(default: %(default)g)")
    top.add_argument("--count", type=int, help="exit after this many screens")
    conflicts.add_argument("--json", action="store_true", help="print JSON")
    conflicts.add_argument("--clear", action="store_true", help="then empty the list; the copies stay")
    for name, text in (
        ("warm", "fetch files and directories now"),
        ("pin", "fetch them, keep them up to date, and never evict them"),
        ("unpin", "allow their eviction again"),
        ("drop", "unpin them, and remove them from the local disk"),
    ):
        command = commands.add_parser(name, help=text)
        command.set_defaults(run=_walk)
        command.add_argument("paths", nargs="+", metavar="PATH", help="a file or directory in a mount")
    return parser


def _add_mount(mount: argparse.ArgumentParser) -> None:
    def add(usage: str, text: str, **settings: Any) -> None:
        name, _, metavar = usage.partition(" ")
        text += " (default: %(default)s)" if settings.get("default") else ""
        settings |= {"metavar": metavar} if metavar else {"action": "store_true"}
        mount.add_argument(name, help=text, **settings)

    mount.set_defaults(run=_mount)
    repeated: dict[str, Any] = {"action": "append", "default": []}
    add("source SOURCE", "HOST:/PATH, or a mounted directory", type=source)
    add("place DIRECTORY", "where to mount it")
    add("--cache DIRECTORY", "where cached files are kept, one for each mount", default="/var/cache/ctdbpy")
    add("--size SIZE", "how much the cache may hold, like 500M", type=size, default="10G")
    add("--keep-free PERCENT", "how much of the disk stays free in any case", type=amount, default="10")
    add("--max-age SECONDS", "how long readers get cached metadata", type=amount, default="30")
    add("--when-cut wait|fail", "what calls do during an outage", choices=("wait", "fail"), default="wait")
    add("--write-back", "confirm new files from a journal on the local disk")
    add("--api HOST", "a node whose ctdbpy-api reports changes; may be repeated", **repeated)
    add("--credentials FILE", "for --api, from `ctdbctl api grant`")
    add("--api-path PATH", "the directory on the nodes (default: the path of SOURCE)")
    add("--metrics [ADDRESS:]PORT", "serve Prometheus metrics", type=address)
    add(
        "--flag FLAG", "a flag of mount(8), like ro; may be repeated", choices=sorted(fstab.FLAGS), **repeated
    )
    add("--port PORT", "the server's port", type=port, default=_NFS_PORT)
    add("--mount-port PORT", "the port of its mount service (default: ask its port mapper)", type=port)
    add("--foreground", "stay in the foreground, for systemd")
    add("--no-packet-copies", "accepted, and has no effect")


if __name__ == "__main__":
    sys.exit(main())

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
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.cache import control, fstab, mount_process, reports
from ctdbpy.cache.mount_process import MountOptions
from ctdbpy.errors import ServiceError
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
    except ServiceError as error:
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
    host, path = args.source
    options = MountOptions(
        host=host,
        path=path,
        mount_point=os.path.realpath(args.place),
        directory=os.path.realpath(args.cache),
        port=args.port,
        mount_port=args.mount_port,
        limit_bytes=args.size,
        keep_free_percent=args.keep_free,
        max_age_s=args.max_age,
        fails_when_cut=args.when_cut == "fail",
        writes_back=args.write_back,
        sends_copies=not args.no_packet_copies,
        api_hosts=tuple(args.api),
        api_path=args.api_path or path,
        credentials=args.credentials and os.path.abspath(args.credentials),
        metrics=args.metrics,
        flags=tuple(args.flag),
    )
    _check(options)
    logging.basicConfig(level=logging.INFO, format=_LOG_FORMAT)
    os.chdir("/")
    if args.foreground:
        notifier = Notifier.from_environment(os.environ)
        return mount_process.serve(options, lambda: notifier.ready(f"mounted {options.source}"))
    ready, mounted = os.pipe()
    if os.fork():
        os.close(mounted)
        # The child closes its end when it fails. It has printed the error.
        return 0 if os.read(ready, 1) else 1
    os.close(ready)
    os.setsid()
    return mount_process.serve(options, lambda: _detach(mounted))


def _check(options: MountOptions) -> None:
    if Path(options.directory).is_relative_to(options.mount_point):
        raise ServiceError(f"cannot keep the cache in '{options.directory}': that is below the mount point")
    if options.credentials and not options.api_hosts:
        raise ServiceError("cannot use --credentials without --api")
    if options.host:
        return
    if options.writes_back:
        raise ServiceError("cannot use --write-back for a directory: mount the export as HOST:/PATH")
    if Path(options.mount_point).is_relative_to(options.path):
        raise ServiceError(f"cannot mount at '{options.mount_point}': that is inside the source")


def _detach(mounted: int) -> None:
    """Log to syslog from now on. A caller that reads our output waits until we close it."""
    with suppress(OSError):
        handler = logging.handlers.SysLogHandler("/dev/log", logging.handlers.SysLogHandler.LOG_DAEMON)
        logging.basicConfig(level=logging.INFO, format=_LOG_FORMAT, handlers=[handler], force=True)
    with open(os.devnull, "r+b") as devnull:
        for stream in range(3):
            os.dup2(devnull.fileno(), stream)
    with suppress(BrokenPipeError):
        os.write(mounted, b"+")
    os.close(mounted)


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
    mount.set_defaults(run=_mount)
    mount.add_argument("source", type=source, metavar="SOURCE", help="HOST:/PATH, or a mounted directory")
    mount.add_argument("place", metavar="DIRECTORY", help="where to mount it")
    mount.add_argument(
        "--cache",
        default="/var/cache/ctdbpy",
        metavar="DIRECTORY",
        help="where cached files are kept; each mount needs one of its own (default: %(default)s)",
    )
    mount.add_argument(
        "--size",
        type=size,
        default="10G",
        help="how much the cache may hold, like 500M (default: %(default)s)",
    )
    mount.add_argument(
        "--keep-free",
        type=amount,
        default=10.0,
        metavar="PERCENT",
        help="how much of the disk stays free whatever the size allows (default: %(default)g)",
    )
    mount.add_argument(
        "--max-age",
        type=amount,
        default=30.0,
        metavar="SECONDS",
        help="how long cached metadata is used before it is revalidated (default: %(default)g)",
    )
    mount.add_argument(
        "--no-packet-copies",
        action="store_true",
        help="never send the packets of small writes twice; saves traffic on a lossy WAN link",
    )
    mount.add_argument(
        "--when-cut",
        choices=("wait", "fail"),
        default="wait",
        help="whether calls to the main site wait or fail while the WAN link is down (default: %(default)s)",
    )
    mount.add_argument(
        "--write-back", action="store_true", help="confirm changed files from a journal on the local disk"
    )
    mount.add_argument(
        "--api",
        action="append",
        default=[],
        metavar="HOST",
        help="a node whose ctdbpy-api reports changes; may be repeated",
    )
    mount.add_argument("--credentials", metavar="FILE", help="for --api, from `ctdbctl api grant`")
    mount.add_argument(
        "--api-path", metavar="PATH", help="the directory on the nodes (default: the path of SOURCE)"
    )
    mount.add_argument("--metrics", type=address, metavar="[ADDRESS:]PORT", help="serve Prometheus metrics")
    mount.add_argument(
        "--flag",
        action="append",
        default=[],
        choices=sorted(fstab.FLAGS),
        metavar="FLAG",
        help="a flag of mount(8), like ro or noexec; may be repeated",
    )
    mount.add_argument(
        "--port", type=port, default=_NFS_PORT, help="the server's port (default: %(default)s)"
    )
    mount.add_argument(
        "--mount-port",
        type=port,
        default=0,
        help="the port of its mount service (default: ask its port mapper)",
    )
    mount.add_argument("--foreground", action="store_true", help="stay in the foreground, for systemd")


if __name__ == "__main__":
    sys.exit(main())

# SPDX-License-Identifier: GPL-3.0-or-later
"""One site of `cache_endurance`: `cache_worker SITE DIRECTORY` changes and reads files, and prints notes.

Each site has a directory that only it changes, with files that are replaced by renaming, files that are
rewritten in place, and messages that are written once. All sites read all of them. In `both`, the main site
and the office with --write-back write to different places of the same files. In `logs`, all sites append to
the same files.
"""

from __future__ import annotations

import errno
import itertools
import json
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any, Final

from ctdbpy.cache import control
from ctdbpy.errors import ServiceError

SITES: Final = ("main", "through", "back")
NAMES: Final = ("replaced-0", "replaced-1", "rewritten-0", "rewritten-1")
_RECORD: Final = 16
#: Few lengths, so that two versions often have the same. The longest is more than an open fetches.
_RECORDS: Final = (*[100] * 8, *[2000] * 8, 20_000, 20_000, 20_000, 70_000)


def content(version: int, records: int) -> bytes:
    """A file in which each record names the version and the length."""
    return b"%8d%7d\n" % (version, records) * records


def examine(seen: bytes) -> dict[str, Any]:
    """The versions in a file, and whether it is all of one. An unfinished file may have holes."""
    found = {seen[:_RECORD]}
    if seen != seen[:_RECORD] * (len(seen) // _RECORD):
        found = {seen[at : at + _RECORD] for at in range(0, len(seen), _RECORD)}
    versions = sorted(int(each[:8]) for each in found if each.strip(b"\0"))
    is_whole = len(found) == len(versions) == 1 and len(seen) == int(seen[8:_RECORD]) * _RECORD
    return {"versions": versions, "is_whole": is_whole}


class Worker:
    def __init__(self, site: str, top: Path) -> None:
        self.site, self.top = site, top
        self.random = Random(site)
        self.stale_answers = 0
        self.is_over = threading.Event()

    @contextmanager
    def action(self, kind: str, path: str, **facts: object) -> Iterator[dict[str, Any]]:
        note = {"site": self.site, "kind": kind, "path": path, "began_s": time.monotonic(), **facts}
        try:
            yield note
        except OSError as error:
            note["error"] = errno.errorcode[error.errno or 0]
        except ServiceError:
            note["error"] = "ENOTCONN"
        os.write(1, json.dumps({**note, "ended_s": time.monotonic()}).encode() + b"\n")

    def write(self) -> None:
        for version in itertools.count(1):
            if self.is_over.wait(self.random.uniform(0.1, 1.0)):
                return
            name = self.random.choice((*NAMES, "message", "both", "log", "log"))
            if name == "log":
                self.append(version)
            elif name == "both" and self.site != "through":
                self.write_both(version)
            elif name in NAMES:
                self.write_file(name, version, self.random.choice(_RECORDS))
            else:
                self.write_file(f"messages/{version}", version, 100)

    def write_file(self, name: str, version: int, records: int) -> None:
        path = self.top / self.site / name
        with self.action("write", f"{self.site}/{name}", version=version):
            if name.startswith("replaced"):
                path.with_name(f"new-{version}").write_bytes(content(version, records))
                path.with_name(f"new-{version}").rename(path)
            else:
                path.write_bytes(content(version, records))

    def write_both(self, version: int) -> None:
        path = f"both/{int(time.monotonic() / 60)}"
        number = version * len(SITES) + SITES.index(self.site)
        with (
            self.action("add", path, version=number),
            open(os.open(self.top / path, os.O_WRONLY | os.O_CREAT), "wb") as file,
        ):
            file.seek(number % (1000 * len(SITES)) * _RECORD)  # two sites never share a place
            file.write(content(number, 1))

    def append(self, version: int) -> None:
        path = f"logs/{int(time.monotonic() / 60)}-{self.random.randrange(2)}"
        number = version * len(SITES) + SITES.index(self.site)
        with self.action("append", path, version=number), open(self.top / path, "ab") as file:
            file.write(content(number, 1))

    def promise(self) -> str:
        """The promise that `status` makes. A cut since the last call counts, even if it is over."""
        status = next(control.send_request(str(self.top)))
        was_cut = status["is_cut"] or status["stale_answers"] > self.stale_answers
        self.stale_answers = status["stale_answers"]
        return "cut" if was_cut else "told" if status["is_told"] else "aged"

    def read(self) -> None:
        while not self.is_over.wait(self.random.uniform(0.02, 0.2)):
            if self.site == "main":  # tells the checker when a change from the journal has arrived
                path = f"back/{self.random.choice(NAMES)}"
                with self.action("read", path, promises=[]) as note:
                    note |= examine((self.top / path).read_bytes())
                continue
            # Its own files are left out: a local writer and reader would meet as on a local disk.
            site = self.random.choice([each for each in SITES if each != self.site])
            path = f"{site}/{self.random.choice(NAMES)}"
            with self.action("read", path) as note:
                before = self.promise()
                with (self.top / path).open("rb", buffering=0) as file:
                    seen = file.read(1024)
                    self.is_over.wait(self.random.choice((0, 0, 0, 0, 0.5)))
                    seen += file.readall()
                note |= examine(seen) | {"promises": [before, self.promise()]}


def main() -> None:
    worker = Worker(sys.argv[1], Path(sys.argv[2]))
    signal.signal(signal.SIGTERM, lambda _number, _frame: worker.is_over.set())
    with ThreadPoolExecutor() as pool:
        for job in [pool.submit(worker.read), pool.submit(worker.write)]:
            job.result()


if __name__ == "__main__":
    main()

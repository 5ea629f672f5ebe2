# SPDX-License-Identifier: GPL-3.0-or-later
"""The steps of `benchmarks/cache`: `cache_steps.py DIRECTORY PATTERN` prints their seconds, as JSON."""

from __future__ import annotations

import json
import os
import re
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

MESSAGE_BYTES = 100_000
LARGE_BYTES = 64 << 20


def prepare(top: Path) -> None:
    """Make the files at the main site. Each step has its own, so it finds only what was read ahead."""
    for tree, boxes in (("large", 50), ("small", 10), ("listed", 1), ("heard", 5)):
        for box in range(boxes):
            for folder, messages in (("INBOX", 5), ("Old", 1), ("Work", 0), ("Urgent", 0), ("tmp", 0)):
                at = top / tree / str(box) / folder
                at.mkdir(parents=True)
                for number in range(messages):
                    (at / f"{number}.wav").write_bytes(os.urandom(MESSAGE_BYTES))
                    (at / f"{number}.txt").write_text("caller\n")
            (top / tree / str(box) / "greeting").write_text("hello\n")
    (top / "written").mkdir()
    (top / "film").write_bytes(os.urandom(LARGE_BYTES))


def walk(top: str, expected: int) -> None:
    """Look at each name."""
    seen = [os.lstat(f"{at}/{name}") for at, folders, files in os.walk(top) for name in folders + files]
    assert len(seen) == expected


def read(paths: list[str], expected: int) -> None:
    """Read files to their ends, one after another."""
    for path in paths:
        with open(path, "rb", buffering=0) as file:
            assert sum(iter(lambda: file.readinto(_BUFFER), 0)) == expected


def write(kind: str, threads: int) -> None:
    """Leave ten messages in one directory."""
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(lambda n: Path(f"written/{kind}-{n}").write_bytes(bytes(MESSAGE_BYTES)), range(10)))


_BUFFER = bytearray(1 << 20)
_HEARD = [f"heard/{box}/INBOX/{number}.wav" for box in range(5) for number in range(5)]
#: Name, action, and after how many seconds it is done again.
STEPS: list[tuple[str, Callable[[], None], float | None]] = [
    ("walk 650 files in 301 directories", lambda: walk("large", 950), 5),
    ("walk 130 files in 61 directories", lambda: walk("small", 190), 5),
    ("ls -l of 10 files", lambda: walk("listed/0/INBOX", 10), 0),
    ("read a message of 100 KB", lambda: read(["listed/0/INBOX/0.wav"], MESSAGE_BYTES), 0),
    ("read 25 messages", lambda: read(_HEARD, MESSAGE_BYTES), 0),
    ("write 10 messages one after another", lambda: write("row", 1), None),
    ("write 10 messages side by side", lambda: write("side", 10), None),
    ("read 64 MB", lambda: read(["film"], LARGE_BYTES), 0),
]


def _seconds(action: Callable[[], None]) -> float:
    began_s = time.monotonic()
    action()
    return time.monotonic() - began_s


if __name__ == "__main__":
    os.chdir(sys.argv[1])
    found = {}
    for name, action, pause_s in STEPS:
        if not re.search(sys.argv[2], name):
            continue
        found[name] = _seconds(action)
        if pause_s is not None and re.search(sys.argv[2], f"{name}, again"):
            time.sleep(pause_s)
            found[f"{name}, again"] = _seconds(action)
    print(json.dumps(found))

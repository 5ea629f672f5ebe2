# SPDX-License-Identifier: GPL-3.0-or-later
"""The checker of the cache's endurance run notices each mistake that it is there for."""

from __future__ import annotations

import pytest

from tests.cluster.cache_checker import Checker
from tests.cluster.cache_worker import content, examine

WRITE = {"site": "main", "kind": "write", "path": "replaced", "version": 2, "began_s": 0, "ended_s": 1}
KILL = {"site": "back", "kind": "kill", "began_s": 100, "ended_s": 110}


def read(seen, at_s=5, promise="told"):
    times = {"began_s": at_s, "ended_s": at_s}
    return WRITE | {"site": "back", "kind": "read", "promises": [promise]} | times | examine(seen)


@pytest.mark.parametrize(
    ("note", "complaint"),
    [
        (read(content(2, 4)), ""),
        (read(content(1, 4), promise="aged"), ""),
        (read(b"", 105) | {"error": "ENOTCONN"}, ""),
        (read(content(1, 4)), "stale"),
        (read(content(1, 4), 12, "aged"), "stale"),
        (read(content(1, 4)[:32] + content(2, 4)[32:]), "mixture:"),
        (read(content(2, 4)[:32]), "mixture:"),
        (read(content(2, 4)[:32] + bytes(32)), "mixture:"),
        (read(b"") | {"error": "ENOTCONN"}, "error:"),
        (WRITE | {"version": 3}, "lost:"),
        (WRITE | {"path": "missing"}, "lost:"),
        (WRITE | {"kind": "add", "site": "back"}, "lost:"),
        (WRITE | {"kind": "add"}, "lost:"),
        (WRITE | {"kind": "append"}, "lost:"),
    ],
)
def test_the_checker_complains_of_mistakes_and_of_nothing_else(tmp_path, note, complaint):
    (tmp_path / "replaced").write_bytes(content(2, 4))
    complaints = Checker([WRITE, note], [KILL], tmp_path).complaints()
    assert [each.split()[0] for each in complaints] == complaint.split()


@pytest.mark.parametrize(("began_s", "is_lost"), [(0.5, False), (1.5, True)])
def test_an_append_may_overwrite_only_a_concurrent_one(tmp_path, began_s, is_lost):
    first = WRITE | {"kind": "append", "path": "log"}
    second = first | {"site": "through", "version": 3, "began_s": began_s, "ended_s": 2}
    (tmp_path / "log").write_bytes(content(3, 1))
    assert len(Checker([first, second], [], tmp_path).complaints()) == is_lost

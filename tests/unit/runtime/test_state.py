# SPDX-License-Identifier: GPL-3.0-or-later
"""State files give back what was written, and nothing of another type."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from pathlib import Path
from typing import NotRequired, TypedDict

import pytest

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition, Level
from ctdbpy.errors import CheckError
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, Marker, StateFile


class Size(TypedDict):
    used: int
    limit: NotRequired[int]


@dataclass(frozen=True)
class Record:
    count: int
    at_s: float = 0.0
    pairs: frozenset[tuple[str, int]] = frozenset()
    sizes: dict[str, Size] = field(default_factory=dict)
    level: Level = Level.WARNING
    reason: Condition | None = None


FILE = StateFile("record", Record)


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path, tmp_path, {}, is_health_check=True)


def test_a_record_comes_back_as_it_was_written(node: Node) -> None:
    pairs = frozenset({("a", 1), ("\udcff", 2)})
    record = Record(1, 2.5, pairs, {"/a": Size(used=1)}, Level.ERROR, codes.CHECK_FAILED(error="x"))
    assert FILE.read(node) is None
    FILE.write(node, record)
    assert FILE.read(node) == record


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\xff\0",
        b"[]",
        b"{}",
        pytest.param(b"[" * 100_000, id="deep"),
        b'{"count": true}',
        b'{"count": 1, "pairs": [["a"]]}',
        b'{"count": 1, "sizes": {"/a": {"limit": 1}}}',
        b'{"count": 1, "level": []}',
        b'{"count": 1, "reason": "words"}',
    ],
)
def test_damaged_or_foreign_content_counts_as_absent(node: Node, content: bytes) -> None:
    FILE.path(node).write_bytes(content)
    assert FILE.read(node) is None
    FILE.write(node, Record(1))
    assert FILE.read(node) == Record(1)


def test_another_release_may_have_more_or_fewer_fields(node: Node) -> None:
    FILE.path(node).write_text('{"count": 3, "at_s": 4, "newer": []}')
    assert FILE.read(node) == Record(3, 4.0)


def test_an_unchanged_value_is_not_written_again(node: Node) -> None:
    FILE.write(node, Record(1))
    inode = FILE.path(node).stat().st_ino
    FILE.write(node, Record(1))
    assert FILE.path(node).stat().st_ino == inode


def test_a_failed_write_is_an_error_of_the_check(node: Node) -> None:
    FILE.path(node).mkdir()
    FILE.try_write(node, Record(1))
    with pytest.raises(CheckError, match="cannot write"):
        FILE.write(node, Record(1))


def test_each_subject_has_its_own_file(node: Node) -> None:
    stopped = Marker("{}.stopped", Lifetime.LASTING)
    stopped.of("samba").set(node)
    assert (node.state / "lasting/samba.stopped").exists()
    assert not stopped.of("nfs").exists(node)


def test_a_write_to_a_full_disk_leaves_no_file(node, tmp_path):
    (tmp_path / f"record.{os.getpid()}").symlink_to("/dev/full")
    with pytest.raises(CheckError, match="No space"):
        FILE.write(node, Record(1))
    assert not list(tmp_path.iterdir())

# SPDX-License-Identifier: GPL-3.0-or-later
"""Tests cache coherence: data that nodes change under a lock, and data that others must see without one."""

from __future__ import annotations

import errno
from typing import Final

from ctdbpy.admin.qualify.context import Failed, Found, Stage, Test
from ctdbpy.admin.qualify.pool import Refused

#: A shorter delay comes from the test itself, on a busy node. Caches delay by a second or more.
_AT_ONCE_S: Final = 0.5
_NO_MAPPING: Final = (errno.ENODEV, errno.EINVAL, errno.EACCES, errno.ENOTSUP)


def counter(stage: Stage) -> Found:
    """All nodes add to one number under a lock. None of the additions may be lost."""
    return _count(stage, mapped=False)


def mapping(stage: Stage) -> Found:
    """The same, through mapped memory."""
    try:
        return _count(stage, mapped=True)
    except Refused as error:
        if error.errno in _NO_MAPPING:
            raise Failed(
                "the file system refuses shared mappings of files. Samba needs none; other programs may"
            ) from None
        raise


def _count(stage: Stage, *, mapped: bool) -> Found:
    hands = stage.hands(stage.pace.hands)
    file = stage.make(hands[0], "counter", size=4096)
    done = stage.together(
        hands,
        "count",
        within_s=stage.pace.seconds + 20,
        file=file,
        seconds=stage.pace.seconds,
        mapped=mapped,
        pause_s=stage.pace.pause_s,
    )
    expected = sum(each["count"] for each in done)
    found = {hand.node: hand.ask("counted", file=file) for hand in stage.hands()}
    node, least = min(found.items(), key=lambda each: each[1])
    if least != expected:
        raise Failed(
            f"{expected - least} of {expected} additions to a number are lost on {node}: behind a lock, "
            f"nodes read old data{' from mapped memory' if mapped else ''}"
        )
    rate = round(expected / stage.pace.seconds, 1)
    return Found(f"{expected} additions, none lost", {"additions/s": rate})


def append(stage: Stage) -> Found:
    """All nodes append lines to one file, each under a lock."""
    hands = stage.hands()
    file = stage.make(hands[0], "log")
    stage.make(hands[0], "log.lock", size=1)
    asked = [
        hand.begin(
            "append", file=file, seconds=stage.pace.seconds, name=hand.name, pause_s=stage.pace.pause_s
        )
        for hand in hands
    ]
    done = dict(
        zip((hand.name for hand in hands), stage.crew.wait(asked, stage.pace.seconds + 20), strict=True)
    )
    found = stage.hands()[-1].ask("appended", file=file)
    lost = sum(done.values()) - sum(found.get(name, 0) for name in done)
    if lost or found[""]:
        raise Failed(
            f"{lost} of {sum(done.values())} appended lines are lost and {found['']} are damaged: nodes do "
            "not know the end of a file that others have written"
        )
    return Found(f"{sum(done.values())} lines, none lost")


def closed(stage: Stage) -> Found:
    """A node reads what another one has just written and closed, also if it has read the file before."""
    writer, *readers = stage.hands()
    file = stage.make(writer, "closed", text="old text")
    for reader in readers:
        # The reader's node may now cache data, attributes, and the absence of a name.
        for path in (file, f"{stage.directory}/new"):
            reader.ask("read", file=path)
    waits = []
    for text in ("new text", "a text that is longer", ""):
        stage.make(writer, "closed", text=text)
        waits += _await(stage, "await_text", file=file, text=text)
    stage.make(writer, "new", text="here")
    waits += _await(stage, "await_text", file=f"{stage.directory}/new", text="here")
    writer.ask("remove", path=file)
    waits += _await(stage, "await_text", file=file, text=None)
    return _judge(stage, waits, "another node has closed a file")


def synced(stage: Stage) -> Found:
    """A node that has a file open reads what another one writes and syncs, while both keep it open."""
    writer, *readers = stage.hands()
    file = stage.make(writer, "synced", text="old text")
    for reader in readers:
        reader.ask("read_open", file=file, size=8)
    waits = []
    for text in ("new text", "and more"):
        writer.ask("write", file=file, text=text, sync=True)
        asked = [
            reader.begin("await_text", file=file, text=text, limit_s=stage.pace.patience_s, is_open=True)
            for reader in readers
        ]
        waits += stage.crew.wait(asked, stage.pace.patience_s + 10)
    return _judge(stage, waits, "another node has synced an open file")


def sizes(stage: Stage) -> Found:
    """A file that grows has its new size on all nodes, without being opened there."""
    writer, *readers = stage.hands()
    file = stage.make(writer, "size", text="1")
    stage.together(readers, "await_size", file=file, size=1, limit_s=stage.pace.patience_s)
    stage.make(writer, "size", text="12345")
    waits = stage.together(readers, "await_size", file=file, size=5, limit_s=stage.pace.patience_s)
    late = [wait_s for wait_s in waits if wait_s is None or wait_s > _AT_ONCE_S]
    if None in late:
        raise Failed(
            f"the size of a changed file is wrong on other nodes for more than {stage.pace.patience_s:g} s"
        )
    if late:
        raise Failed(f"other nodes show the old size of a changed file for {max(late):.1f} s")
    return Found("right at once")


def _await(stage: Stage, do: str, **given: object) -> list[float | None]:
    readers = stage.hands()[1:]
    found: list[float | None] = stage.together(
        readers, do, limit_s=stage.pace.patience_s, within_s=stage.pace.patience_s + 10, **given
    )
    return found


def _judge(stage: Stage, waits: list[float | None], after: str) -> Found:
    known = [wait_s for wait_s in waits if wait_s is not None]
    if len(known) < len(waits):
        raise Failed(f"{stage.pace.patience_s:g} s after {after}, nodes still read the old data")
    if max(known) > _AT_ONCE_S:
        raise Failed(f"after {after}, other nodes read the old data for {max(known):.1f} s")
    return Found("seen at once")


TESTS: Final = (
    Test(
        "data.counter",
        "reading and writing under locks",
        "changes of one node overwrite those of another",
        counter,
        loops=1,
    ),
    Test("data.append", "appending under locks", "logs and mailboxes lose lines", append, loops=1),
    Test(
        "data.closed",
        "what others have closed is seen",
        "users get old versions of files",
        closed,
        rest_s=0.6,
    ),
    Test(
        "data.synced",
        "what others have synced is seen in open files",
        "programs that share an open file through different nodes work on old data",
        synced,
    ),
    Test(
        "data.sizes",
        "sizes of files that others change",
        "directory listings show old sizes for a moment",
        sizes,
        is_needed=False,
    ),
    Test(
        "data.mapped",
        "mapped memory under locks",
        "programs on the nodes that map shared files lose changes",
        mapping,
        is_needed=False,
        loops=1,
    ),
)

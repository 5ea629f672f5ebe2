# SPDX-License-Identifier: GPL-3.0-or-later
"""Tests cache coherence: data that nodes change under a lock, and data that others must see without one."""

from __future__ import annotations

import errno
from typing import Final

from ctdbpy.admin.qualify.context import CheckFailed, Measurement, RunContext, Test
from ctdbpy.admin.qualify.pool import Agent, StepFailed
from ctdbpy.admin.qualify.uses import Use

#: A shorter delay comes from the test itself, on a busy node. Caches delay by a second or more.
_DELAY_MAX_S: Final = 0.5
_TURNS_PER_NODE: Final = 5
_FIXED_MTIME_S: Final = 1_000_000_000
_MMAP_ERRNOS: Final = (errno.ENODEV, errno.EINVAL, errno.EACCES, errno.ENOTSUP)


def check_counter(context: RunContext) -> Measurement:
    """All nodes add to one number under a lock. None of the additions may be lost."""
    return _run_counter(context, mapped=False)


def check_mmap(context: RunContext) -> Measurement:
    """The same, through mapped memory."""
    try:
        return _run_counter(context, mapped=True)
    except StepFailed as error:
        if error.errno in _MMAP_ERRNOS:
            raise CheckFailed(
                "the file system refuses shared mappings of files. Samba needs none; other programs may"
            ) from None
        raise


def _run_counter(context: RunContext, *, mapped: bool) -> Measurement:
    agents = context.new_agents(context.pace.agents_per_node)
    file = context.create_file(agents[0], "counter", size=4096)
    done = context.call_all(
        agents,
        "count",
        timeout_s=context.pace.seconds + 20,
        file=file,
        seconds=context.pace.seconds,
        mapped=mapped,
        pause_s=context.pace.pause_s,
    )
    expected = sum(each["count"] for each in done)
    found = {agent.node: agent.call("counted", file=file) for agent in context.new_agents()}
    node, lowest = min(found.items(), key=lambda each: each[1])
    if lowest != expected:
        raise CheckFailed(
            f"{expected - lowest} of {expected} additions to a number are lost on {node}: behind a lock, "
            f"nodes read old data{' from mapped memory' if mapped else ''}",
            rules_out=(Use.PROGRAMS,) if mapped else (),
        )
    rate = round(expected / context.pace.seconds, 1)
    return Measurement(f"{expected} additions, none lost", {"additions/s": rate})


def check_turns(context: RunContext) -> Measurement:
    """Nodes keep a file open, and each reads under a lock what the one before has written and synced.

    Neither the file's size nor its time changes, so a cache cannot rely on these. SMB clients can fix a
    file's time, and so does a writer whose clock is behind.
    """
    agents = context.new_agents()
    file = context.create_file(agents[0], "turns", text=f"{0:08}")
    return _take_turns(context, agents, file, _FIXED_MTIME_S)


def check_created(context: RunContext) -> Measurement:
    """Nodes take turns with a file that its creator keeps open. Its time changes as usual.

    GlusterFS gives further opens on the creator's node the page cache, in spite of `direct-io-mode`
    (`fuse_fd_inherit_directio` in its fuse-bridge.c).
    """
    file = f"{context.directory}/created"
    context.new_agents()[0].call("make_open", file=file, text=f"{0:08}")
    return _take_turns(context, context.new_agents(), file, None)


def _take_turns(context: RunContext, agents: list[Agent], file: str, mtime_s: int | None) -> Measurement:
    turns, stale = _TURNS_PER_NODE * len(agents), 0
    for turn in range(turns):
        agent = agents[turn % len(agents)]
        agent.call("lock", file=file, limit_s=context.pace.timeout_s)
        stale += agent.call("read_open", file=file, size=8) != f"{turn:08}"
        agent.call("write", file=file, text=f"{turn + 1:08}", sync=True, mtime_s=mtime_s)
        # A write to a part of a page may leave it out of the cache.
        agent.call("read_open", file=file, size=8)
        agent.call("unlock", file=file)
    if stale:
        raise CheckFailed(f"{stale} of {turns} reads under a lock gave old data from a node's cache")
    return Measurement(f"{turns} reads, none old")


def check_append(context: RunContext) -> Measurement:
    """All nodes append lines to one file, each under a lock.

    Programs do so with O_APPEND. SMB and NFS clients ask for the size, and write at that offset. That is
    tested only after a failure, to find out whether it concerns them.
    """
    lines, loss = _append(context, "log", at_size=False)
    if not loss:
        return Measurement(f"{lines} lines, none lost")
    if _append(context, "offsets", at_size=True)[1]:
        raise CheckFailed(f"{loss}: nodes do not know the end of a file that others have written")
    raise CheckFailed(
        f"{loss}: O_APPEND misses what other nodes have written. Writes at the file's size, as SMB and NFS "
        "clients append, lose nothing",
        rules_out=(Use.PROGRAMS,),
    )


def _append(context: RunContext, name: str, *, at_size: bool) -> tuple[int, str]:
    """Returns how many lines were appended, and what was lost or ""."""
    agents = context.new_agents()
    file = context.create_file(agents[0], name)
    context.create_file(agents[0], f"{name}.lock", size=1)
    calls = [
        agent.submit(
            "append",
            file=file,
            seconds=context.pace.seconds,
            name=agent.name,
            pause_s=context.pace.pause_s,
            at_size=at_size,
        )
        for agent in agents
    ]
    done = dict(
        zip(
            (agent.name for agent in agents), context.pool.wait(calls, context.pace.seconds + 20), strict=True
        )
    )
    found = context.new_agents()[-1].call("appended", file=file)
    lines = sum(done.values())
    lost = lines - sum(found.get(each, 0) for each in done)
    loss = f"{lost} of {lines} appended lines are lost and {found['']} are damaged"
    return lines, loss if lost or found[""] else ""


def check_close_to_open(context: RunContext) -> Measurement:
    """A node reads what another one has just written and closed, also if it has read the file before."""
    writer, *readers = context.new_agents()
    file = context.create_file(writer, "closed", text="old text")
    for reader in readers:
        # The reader's node may now cache data, attributes, and the absence of a name.
        for path in (file, f"{context.directory}/new"):
            reader.call("read", file=path)
    waits = []
    for text in ("new text", "a text that is longer", ""):
        context.create_file(writer, "closed", text=text)
        waits += _poll_readers(context, "await_text", file=file, text=text)
    context.create_file(writer, "new", text="here")
    waits += _poll_readers(context, "await_text", file=f"{context.directory}/new", text="here")
    writer.call("remove", path=file)
    waits += _poll_readers(context, "await_text", file=file, text=None)
    return _evaluate_delays(context, waits, "another node has closed a file")


def check_fsync(context: RunContext) -> Measurement:
    """A node that has a file open reads what another one writes and syncs, while both keep it open."""
    writer, *readers = context.new_agents()
    file = context.create_file(writer, "synced", text="old text")
    for reader in readers:
        reader.call("read_open", file=file, size=8)
    waits = []
    for text in ("new text", "and more"):
        writer.call("write", file=file, text=text, sync=True)
        calls = [
            reader.submit("await_text", file=file, text=text, limit_s=context.pace.timeout_s, is_open=True)
            for reader in readers
        ]
        waits += context.pool.wait(calls, context.pace.timeout_s + 10)
    return _evaluate_delays(context, waits, "another node has synced an open file")


def check_grown(context: RunContext) -> Measurement:
    """A node reads what another one has added to an open file, without asking for the size first.

    `check_append` covers the programs that do ask.
    """
    writer, *readers = context.new_agents()
    problems = []
    for name, start, offset in (("empty", "", 0), ("short", "new text", 16)):
        file = context.create_file(writer, name, text=start)
        context.call_all([writer, *readers], "read_open", file=file, size=8)
        writer.call("write", file=file, text="new text" * 3, sync=True)
        try:
            if any(
                each.call("read_open", file=file, size=8, offset=offset) != "new text" for each in readers
            ):
                problems.append(f"a read of a file that was {name} misses the new data")
        except StepFailed as error:
            problems.append(f"a read of a file that was {name} fails ({error})")
    if problems:
        raise CheckFailed(f"after another node has extended it, {'; '.join(problems)}")
    return Measurement("seen at once")


def check_sizes(context: RunContext) -> Measurement:
    """A file that grows has its new size on all nodes, without being opened there."""
    writer, *readers = context.new_agents()
    file = context.create_file(writer, "size", text="1")
    context.call_all(readers, "await_size", file=file, size=1, limit_s=context.pace.timeout_s)
    context.create_file(writer, "size", text="12345")
    waits = context.call_all(readers, "await_size", file=file, size=5, limit_s=context.pace.timeout_s)
    late = [wait_s for wait_s in waits if wait_s is None or wait_s > _DELAY_MAX_S]
    if None in late:
        raise CheckFailed(
            f"the size of a changed file is wrong on other nodes for more than {context.pace.timeout_s:g} s"
        )
    if late:
        raise CheckFailed(f"other nodes show the old size of a changed file for {max(late):.1f} s")
    return Measurement("right at once")


def _poll_readers(context: RunContext, step: str, **args: object) -> list[float | None]:
    readers = context.new_agents()[1:]
    found: list[float | None] = context.call_all(
        readers, step, limit_s=context.pace.timeout_s, timeout_s=context.pace.timeout_s + 10, **args
    )
    return found


def _evaluate_delays(context: RunContext, waits: list[float | None], after: str) -> Measurement:
    known = [wait_s for wait_s in waits if wait_s is not None]
    if len(known) < len(waits):
        raise CheckFailed(f"{context.pace.timeout_s:g} s after {after}, nodes still read the old data")
    if max(known) > _DELAY_MAX_S:
        raise CheckFailed(f"after {after}, other nodes read the old data for {max(known):.1f} s")
    return Measurement("seen at once")


TESTS: Final = (
    Test(
        "data.counter",
        "reading and writing under locks",
        "changes of one node overwrite those of another",
        check_counter,
        loops=1,
    ),
    Test(
        "data.turns",
        "reading under locks while size and time stay the same",
        "programs that share an open file through different nodes lose changes",
        check_turns,
    ),
    Test(
        "data.created",
        "reading under locks while the file's creator has it open",
        "programs that share a new file through different nodes lose changes",
        check_created,
    ),
    Test("data.append", "appending under locks", "logs and mailboxes lose lines", check_append, loops=1),
    Test(
        "data.closed",
        "what others have closed is seen",
        "users get old versions of files",
        check_close_to_open,
        fixed_s=0.6,
    ),
    Test(
        "data.synced",
        "what others have synced is seen in open files",
        "programs that share an open file through different nodes work on old data",
        check_fsync,
    ),
    Test(
        "data.grown",
        "what others have added is seen in open files",
        "programs that share a growing file through different nodes miss data unless they ask for its size",
        check_grown,
        is_required=False,
    ),
    Test(
        "data.sizes",
        "sizes of files that others change",
        "directory listings show old sizes for a moment",
        check_sizes,
        is_required=False,
    ),
    Test(
        "data.mapped",
        "mapped memory under locks",
        "programs on the nodes that map shared files lose changes",
        check_mmap,
        is_required=False,
        loops=1,
    ),
)

# SPDX-License-Identifier: GPL-3.0-or-later
"""The cache at a branch office, in front of a real NFS server."""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab import Lab, wait_until
from tests.cluster.cache_stage import (
    APPENDED,
    BEHAVIOUR,
    KERNEL_CLIENT,
    LIMIT_S,
    OFFICE,
    PLACE,
    SERVER,
    SHARE,
    Stage,
)
from tests.cluster.guest import Guest

WALK = """
import json, os, time
count = 0
for at, directories, files in os.walk("voicemail"):
    for name in directories + files:
        os.lstat(os.path.join(at, name))
        count += 1
print(count)
"""
READ = """
import hashlib, json, pathlib, sys
files = {name: pathlib.Path(name).read_bytes() for name in sys.argv[1:]}
print(json.dumps({name: hashlib.sha256(content).hexdigest() for name, content in files.items()}))
"""
WRITE = """
import sys
with open(sys.argv[1], "w") as file:
    file.write(sys.argv[2])
"""
WRITE_MANY = """
import itertools, os, sys
for number in itertools.count():
    with open(f"{sys.argv[1]}/new-{number}", "w") as file:
        file.write(f"{number}" * 1000)
    os.rename(f"{sys.argv[1]}/new-{number}", f"{sys.argv[1]}/file-{number}")
    print(number, flush=True)
"""
LOOK = """
import json, os
print(json.dumps([open("changing").read(), os.path.exists("later")]))
"""
#: As on a kernel's mount, a file that is removed at the server before it is fetched gives ESTALE.
READ_ALWAYS = """
import errno, sys, time
end = time.monotonic() + float(sys.argv[1])
turns = 0
while time.monotonic() < end:
    for name in ("replaced", "rewritten"):
        try:
            with open(name, "rb") as file:
                seen = file.read()
        except OSError as error:
            if error.errno != errno.ESTALE or name == "rewritten":
                raise
            continue
        assert len(set(seen)) == 1, (name, turns, len(seen), set(seen))
        turns += 1
print(turns)
"""


@pytest.fixture
def stage() -> Iterator[Stage]:
    with Lab(nodes=1, clients=2) as lab:
        stage = Stage(lab)
        stage.start_server()
        yield stage


@pytest.fixture
def mounted(stage: Stage) -> Iterator[Stage]:
    with stage.mounted():
        yield stage


def _behaviour_place(stage: Stage, name: str, names: int = 100_000) -> None:
    many = stage.share / name / "many"
    many.mkdir(parents=True)
    for number in range(names):
        os.close(os.open(many / f"name-{number}", os.O_CREAT | os.O_WRONLY))


@pytest.mark.long
def test_programs_see_what_they_would_see_on_a_kernels_mount(mounted: Stage) -> None:
    _behaviour_place(mounted, "behaviour")
    argv = [sys.executable, BEHAVIOUR, f"{PLACE}/behaviour"]
    seen = json.loads(mounted.lab.run(OFFICE, argv, timeout_s=2 * LIMIT_S).stdout)
    assert seen == KERNEL_CLIENT


@pytest.mark.parametrize(
    "left_out", [("many_names", "removed_while_listed"), pytest.param((), marks=pytest.mark.long)]
)
@pytest.mark.parametrize("kind", ["write-back", "directory"])
@pytest.mark.ci
def test_programs_see_the_same_with_a_journal_and_with_a_directory_as_the_source(
    stage: Stage, kind: str, left_out: tuple[str, ...]
) -> None:
    expected = {case: seen for case, seen in KERNEL_CLIENT.items() if case not in left_out}
    _behaviour_place(stage, kind, 0 if left_out else 100_000)
    options, source = (["--write-back"], "") if kind == "write-back" else ([], SHARE)
    with stage.mounted(*options, cache=f"/var/lib/ctdb/{kind}", host=SERVER, source=source):
        argv = [sys.executable, BEHAVIOUR, f"{PLACE}/{kind}", *expected]
        assert json.loads(stage.lab.run(SERVER, argv, timeout_s=2 * LIMIT_S).stdout) == expected
    assert (stage.share / kind / "appending" / "log").read_text() == APPENDED
    assert (stage.share / kind / "mapped" / "file").read_bytes().find(b"hello") == 5000
    owned = (stage.share / kind / "permissions" / "file").stat()
    assert (owned.st_uid, owned.st_gid, owned.st_mode) == (1234, 2345, 0o100600)
    assert not list((stage.share / kind).glob("*/.ctdbpy*"))


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_a_kernels_mount_behaves_as_noted_here(stage: Stage) -> None:
    _behaviour_place(stage, "kernel")
    guest = Guest(stage.lab, "c1", "10.78.0.150")
    try:
        options = "vers=3,nolock,proto=tcp,port=2049,mountport=597,mountproto=tcp"
        guest.run(
            f"mount -t nfs -o {options} {stage.lab.address(SERVER)}:{SHARE} /mnt", timeout_s=2 * LIMIT_S
        )
        assert json.loads(guest.run(f"python3 {BEHAVIOUR} /mnt/kernel", timeout_s=600)) == KERNEL_CLIENT
    finally:
        guest.close()


@pytest.mark.long
def test_a_distant_tree_is_walked_a_second_time_without_a_call(stage: Stage) -> None:
    for number in range(300):
        mailbox = stage.share / "voicemail" / f"{number // 5}" / f"{number % 5}"
        mailbox.mkdir(parents=True)
        (mailbox / "one").touch()
        (mailbox / "two").touch()
    stage.lab.delay(OFFICE, 100, loss_percent=1, side="public")
    try:
        with stage.mounted():
            count = stage.run(WALK)
            asked = stage.status()["calls"]
            again = stage.run(WALK)
            assert stage.status()["calls"] == asked
    finally:
        stage.lab.delay(OFFICE, 0, side="public")
    assert count == again == 60 + 300 + 600


@pytest.mark.long
def test_a_few_directories_beside_a_used_one_are_read_ahead(stage: Stage) -> None:
    for name in ("cur", "new", "tmp"):
        (stage.share / "maildir" / name).mkdir(parents=True)
    with stage.mounted(source=f"{stage.source}/maildir", cache="/tmp/maildir-cache"):
        # After a few misses, a lookup waits for the whole top directory.
        stage.sh("for name in 1 2 3 4; do test ! -e $name; done")
        before = stage.status()["calls"]
        stage.sh("test ! -e new/letter")
        wait_until(
            "a lookup, three listings", lambda: stage.status()["calls"] >= before + 4, timeout_s=LIMIT_S
        )


def _files(stage: Stage, directory: str, count: int, size: int) -> list[str]:
    """Make files of random bytes at the main site."""
    (stage.share / directory).mkdir()
    names = [f"{directory}/{number}" for number in range(count)]
    for name in names:
        (stage.share / name).write_bytes(os.urandom(size))
    return names


def test_what_was_read_survives_a_restart_and_damage_is_noticed(stage: Stage) -> None:
    names = _files(stage, "kept", 10, 300_000)
    with stage.mounted():
        sums = stage.run(READ, *names)
    with stage.mounted():
        assert stage.run(READ, *names) == sums
        assert stage.status()["fetched_bytes"] == 0
    for cached in stage.lab.path(OFFICE, "/var/lib/ctdb/cache/data").glob("*/*"):
        with cached.open("r+b") as file:
            file.seek(290_000)
            file.write(b"damage")
    with stage.mounted():
        assert stage.run(READ, *names) == sums
        assert stage.status()["fetched_bytes"] > 0


@pytest.mark.long
def test_a_small_cache_holds_no_more_than_it_may(stage: Stage) -> None:
    names = _files(stage, "much", 20, 300_000)
    with stage.mounted("--size", "1M", cache="/var/lib/ctdb/small"):
        first = stage.run(READ, *names)
        assert stage.run(READ, *reversed(names)) == first
        held = sum(
            each.stat().st_size for each in stage.lab.path(OFFICE, "/var/lib/ctdb/small/data").glob("*/*")
        )
        assert 0 < held <= 1 << 20


@pytest.mark.long
def test_a_huge_sparse_file_is_written_and_read_past_the_cache(mounted: Stage) -> None:
    script = "printf end | dd of=huge bs=1M seek=8M; truncate -s +1 huge; tail -c 4 huge; rm huge"
    assert mounted.sh(script) == "end\0"
    memory = mounted.sh(f"grep VmHWM /proc/{mounted.status()['pid']}/status")
    assert int(memory.split()[1]) < 150_000, "the tables of its chunks alone would take 160 MB"


@pytest.mark.long
def test_a_change_at_the_main_site_is_seen_when_answers_are_too_old(stage: Stage) -> None:
    (stage.share / "changing").write_text("before")
    with stage.mounted("--max-age", "1"):
        assert stage.run(LOOK) == ["before", False]
        (stage.share / "changing").write_text("behind")  # as long as before
        (stage.share / "later").touch()
        wait_until(
            "the change is seen", lambda: stage.run(LOOK) == ["behind", True], timeout_s=10, pause_s=0.1
        )


#: The kernel lets a read overlap a write, so the server itself could send a mixture. It is paused meanwhile.
CHANGE_ALWAYS = """
import os, signal, sys, time
from pathlib import Path
os.chdir(sys.argv[1])
server, turn = int(sys.argv[2]), 0
def is_paused():
    try:
        return all(") T " in each.read_text() for each in Path(f"/proc/{server}/task").glob("*/stat"))
    except OSError:  # a thread has ended
        return False
while not os.path.exists("enough"):
    turn += 1
    content = bytes([turn % 250 + 1]) * 200_000
    Path("next").write_bytes(content)
    os.rename("next", "replaced")
    os.kill(server, signal.SIGSTOP)
    while not is_paused():
        os.sched_yield()
    with open("rewritten", "r+b", buffering=0) as file:
        file.write(content)
    os.kill(server, signal.SIGCONT)
    time.sleep(0.01)
os.unlink("enough")
assert turn > 10
"""


@pytest.mark.long
def test_files_that_change_never_read_as_a_mixture(stage: Stage) -> None:
    """One is replaced, one is rewritten in place by a single write."""
    assert stage.server is not None
    for name in ("replaced", "rewritten"):
        (stage.share / name).write_bytes(b"0" * 200_000)
    with stage.mounted("--max-age", "0.1"):
        argv = [sys.executable, "-c", CHANGE_ALWAYS, SHARE, str(stage.server.pid)]
        changing = stage.lab.spawn(SERVER, argv, stage.lab.path(SERVER, "/tmp/changing.log"))
        try:
            assert stage.run(READ_ALWAYS, "5") > 10
        finally:
            (stage.share / "enough").touch()
            assert changing.wait(timeout_s=LIMIT_S) == 0


#: Runs on the server, where it can change files past the cache between two reads.
READ_IN_PARTS = """
import errno, json, os, sys, time
def rest(name, size, change):
    real = os.path.join(sys.argv[1], name)
    with open(real, "wb") as file:
        file.write(b"a" * size)
    with open(name, "rb", buffering=0) as reader:
        seen = reader.read(100)
        with open(real, change) as file:
            file.write(b"b" * size)
        assert open(name, "rb").read().endswith(b"b" * size)
        try:
            seen += reader.readall()
            time.sleep(0.2)  # as `tail -f` does
            seen += reader.readall()
        except OSError as error:
            return errno.errorcode[error.errno]
    return [seen.count(b"a"), seen.count(b"b")]
cases = ("small", 900_000, "r+b"), ("large", 9_000_000, "r+b"), ("log", 9_000_000, "ab")
print(json.dumps([rest(*case) for case in cases]))
"""


@pytest.mark.long
def test_an_open_file_keeps_its_version_and_follows_only_what_is_appended(stage: Stage) -> None:
    with stage.mounted("--max-age", "0", host=SERVER):
        seen = stage.run(READ_IN_PARTS, SHARE, host=SERVER)
    assert seen == [[900_000, 0], "ESTALE", [9_000_000, 9_000_000]]


def _written(stage: Stage) -> int:
    """How many files WRITE_MANY has reported."""
    return len(stage.log.read_text().splitlines()) if stage.log.exists() else 0


def _check_written(stage: Stage, directory: Path) -> None:
    lines = stage.log.read_text().splitlines()
    assert lines == [str(number) for number in range(len(lines))], lines[-5:]
    for number in range(len(lines)):
        assert (directory / f"file-{number}").read_text() == str(number) * 1000
    stage.log.unlink()


@pytest.mark.long
def test_programs_write_on_when_the_server_has_restarted(stage: Stage) -> None:
    directory = stage.share / "restarts"
    directory.mkdir()

    def write_more() -> None:
        enough = _written(stage) + 20
        wait_until("files are written", lambda: _written(stage) > enough, timeout_s=LIMIT_S)

    stage.log.unlink(missing_ok=True)
    with stage.mounted():
        writer = stage.start(WRITE_MANY, "restarts")
        for _ in range(2):
            write_more()
            assert stage.server is not None
            stage.server.kill()
            stage.start_server()
        write_more()
        writer.kill()
    _check_written(stage, directory)


def test_a_killed_cache_loses_nothing_that_was_acknowledged(stage: Stage) -> None:
    directory = stage.share / "killed"
    directory.mkdir()
    stage.mount()
    stage.log.unlink(missing_ok=True)
    writer = stage.start(WRITE_MANY, "killed")
    wait_until("files are written", lambda: _written(stage) > 50, timeout_s=LIMIT_S)
    stage.kill()
    assert writer.wait(timeout_s=LIMIT_S) == 1
    lines = [
        line for line in stage.log.read_text().splitlines() if line.isdecimal()
    ]  # and not the writer's error
    stage.log.write_text("\n".join(lines))
    _check_written(stage, directory)
    with stage.mounted():
        assert len(stage.run("print(__import__('json').dumps(__import__('os').listdir('killed')))")) > 50


@pytest.mark.long
def test_a_cut_line_leaves_what_is_cached_and_writes_wait(stage: Stage) -> None:
    names = _files(stage, "cut", 3, 100_000)
    # While a program waits to create a name, the kernel does nothing else in that directory.
    (stage.share / "waits").mkdir()
    (stage.share / "is-killed").mkdir()
    with stage.mounted("--max-age", "1"):
        sums = stage.run(READ, *names)
        stage.lab.cut(OFFICE, "public", manner="silent")
        try:
            writer = stage.start(WRITE, "waits/written", "text")
            killed = stage.start(WRITE, "is-killed/written", "text")
            wait_until("the cut is noticed", lambda: stage.status()["is_cut"] == 1, timeout_s=LIMIT_S)
            assert stage.run(READ, *names) == sums
            assert stage.status()["cut_s"] > 1
            assert stage.run("print(len(__import__('os').listdir('cut')))") == 3
            killed.signal(signal.SIGTERM)
            assert killed.wait(timeout_s=5) == -signal.SIGTERM
            assert writer.poll() is None
        finally:
            stage.lab.mend(OFFICE)
        assert writer.wait(timeout_s=LIMIT_S) == 0
        assert (stage.share / "waits" / "written").read_text() == "text"
        assert stage.status()["is_cut"] == 0


@pytest.mark.long
def test_a_mount_can_begin_while_the_line_is_cut(stage: Stage) -> None:
    names = _files(stage, "offline", 3, 100_000)
    with stage.mounted():
        sums = stage.run(READ, *names)
        stage.run("__import__('os').listdir('.')")
    stage.lab.cut(OFFICE, "public", manner="silent")
    try:
        with stage.mounted("--when-cut", "fail"):
            # A program that asks for this name alone, and lists no directory.
            said = stage.lab.run(OFFICE, ["sha256sum", f"{PLACE}/{names[0]}"], timeout_s=LIMIT_S).stdout
            assert said.split()[0] == sums[names[0]]
            assert stage.run(READ, *names) == sums
            with pytest.raises(LabError, match="Host is down"):
                stage.run(WRITE, "offline/new", "text")
            stage.lab.mend(OFFICE)
            wait_until("the line is back", lambda: stage.status()["is_cut"] == 0, timeout_s=LIMIT_S)
            stage.run(WRITE, "offline/new", "text")
    finally:
        stage.lab.mend(OFFICE)
    assert (stage.share / "offline" / "new").read_text() == "text"

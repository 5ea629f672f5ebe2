# SPDX-License-Identifier: GPL-3.0-or-later
"""What programs see of a file system: `python file_behaviour.py DIRECTORY` prints the results, as JSON.

It runs on two mounts, whose results a test compares. So results hold nothing that differs from run to run.
"""

from __future__ import annotations

import errno
import json
import mmap
import os
import shutil
import socket
import stat
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any


def failure(deed: Callable[..., object], *arguments: Any) -> str:
    """The name of the error with which a system call fails."""
    try:
        deed(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno or 0]
    return "none"


def creation(at: Path) -> object:
    file = at / "file"
    file.write_bytes(b"one")
    os.close(os.open(file, os.O_CREAT | os.O_WRONLY))
    again = failure(os.open, file, os.O_CREAT | os.O_EXCL | os.O_WRONLY)
    os.close(os.open(at / "new", os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o640))
    return [again, file.read_bytes().decode(), oct((at / "new").stat().st_mode), sorted(os.listdir(at))]


def renaming(at: Path) -> object:
    (at / "old").write_bytes(b"old")
    (at / "new").write_bytes(b"new")
    with (at / "old").open("rb") as reader:
        os.rename(at / "new", at / "old")
        seen = reader.read().decode()
    (at / "full").mkdir()
    (at / "full" / "file").touch()
    (at / "empty").mkdir()
    over = [failure(os.rename, at / "empty", at / "full"), failure(os.rename, at / "old", at / "full")]
    os.rename(at / "full", at / "empty")
    left = sorted(name for name in os.listdir(at) if not name.startswith(".nfs"))
    return [seen, (at / "old").read_bytes().decode(), over, left, os.listdir(at / "empty")]


def links(at: Path) -> object:
    (at / "a").write_bytes(b"text")
    os.link(at / "a", at / "b")
    os.symlink("a", at / "c")
    os.symlink("nothing", at / "d")
    same = (at / "a").stat().st_ino == (at / "b").stat().st_ino
    counts = [(at / "a").stat().st_nlink]
    os.unlink(at / "a")
    counts.append((at / "b").stat().st_nlink)
    return [
        same,
        counts,
        os.readlink(at / "c"),
        failure(os.stat, at / "c"),
        failure(os.link, at / "b", at / "d"),
    ]


def unlinked_while_open(at: Path) -> object:
    with (at / "file").open("w+b") as file:
        file.write(b"before")
        file.flush()
        os.unlink(at / "file")
        file.write(b" after")
        file.flush()
        file.seek(0)
        seen = file.read().decode()
        there = (at / "file").exists()
    # The kernel tells a FUSE server of the last close only after `close` has returned.
    until_s = time.monotonic() + 30
    while (left := os.listdir(at)) and time.monotonic() < until_s:
        time.sleep(0.01)
    return [seen, there, left]


def lengths(at: Path) -> object:
    file = at / "file"
    file.write_bytes(b"0123456789" * 100_000)
    os.truncate(file, 15)
    short = file.read_bytes().decode()
    os.truncate(file, 25)
    long = file.read_bytes().decode()
    with file.open("r+b") as sparse:
        sparse.seek(3_000_000)
        sparse.write(b"end")
    whole = file.read_bytes()
    return [short, long, len(whole), whole[25:3_000_000].count(0), whole[-3:].decode()]


def appending(at: Path) -> object:
    file = at / "log"
    with file.open("ab", buffering=0) as one, file.open("ab", buffering=0) as other:
        for number in range(20):
            one.write(f"one {number}\n".encode())
            other.write(f"other {number}\n".encode())
    return file.read_bytes().decode()


def times(at: Path) -> object:
    file = at / "file"
    file.write_bytes(b"text")
    os.utime(file, ns=(1_000_000_000_123_456_789, 1_200_000_000_987_654_321))
    seen = file.stat()
    before = at.stat().st_mtime_ns
    (at / "another").touch()
    with file.open("ab") as more:
        more.write(b"more")
    later = file.stat()
    return [
        [seen.st_atime_ns, seen.st_mtime_ns],
        at.stat().st_mtime_ns > before,
        later.st_mtime_ns > seen.st_mtime_ns,
        later.st_size,
    ]


def permissions(at: Path) -> object:
    file = at / "file"
    file.write_bytes(b"secret")
    file.chmod(0o4750)
    modes = [oct(file.stat().st_mode)]
    os.chown(file, 1234, 2345)
    modes.append(oct(file.stat().st_mode))
    file.chmod(0o600)
    os.chmod(at, 0o755)
    (at / "open").write_bytes(b"all")
    child = os.fork()
    if child == 0:
        os.setgroups([])
        os.setresgid(999, 999, 999)
        os.setresuid(999, 999, 999)
        refused = [failure(os.open, file, os.O_RDONLY), failure(os.open, at / "open", os.O_WRONLY)]
        refused.append(failure(os.mkdir, at / "dir"))
        os._exit(0 if refused == ["EACCES"] * 3 and (at / "open").read_bytes() == b"all" else 1)
    return [modes, file.stat().st_uid, file.stat().st_gid, os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])]


def extended_attributes(at: Path) -> object:
    (at / "file").touch()
    return [
        failure(os.setxattr, at / "file", "user.name", b"value"),
        failure(os.getxattr, at / "file", "user.name"),
    ]


def names(at: Path) -> object:
    long = "n" * 255
    (at / long).write_bytes(b"x")
    odd = "tab\tline\nblank \xe4\xf6\xfc \U0001f980"
    (at / odd).mkdir()
    return [
        sorted(os.listdir(at)) == sorted([long, odd]),
        failure(os.mkdir, at / ("n" * 256)),
        failure(os.rmdir, at / long),
        failure(os.unlink, at / odd),
        failure(os.rmdir, at / "nothing"),
        failure(os.listdir, at / long),
    ]


def special_files(at: Path) -> object:
    os.mkfifo(at / "fifo")
    os.mknod(at / "device", stat.S_IFCHR | 0o600, os.makedev(1, 3))
    with socket.socket(socket.AF_UNIX) as listening:
        os.chdir(at)
        listening.bind("socket")
    found = [oct(stat.S_IFMT((at / name).lstat().st_mode)) for name in ("fifo", "device", "socket")]
    return [found, (at / "device").stat().st_rdev]


def mapped(at: Path) -> object:
    file = at / "file"
    file.write_bytes(b"." * 10_000)
    with file.open("r+b") as opened, mmap.mmap(opened.fileno(), 0) as memory:
        memory[5000:5005] = b"hello"
        memory.flush()
        inside = file.read_bytes()[4999:5006].decode()
    with file.open("rb") as reading, mmap.mmap(reading.fileno(), 0, access=mmap.ACCESS_READ) as memory:
        return [inside, memory[4999:5006].decode(), memory.find(b"hello")]


def many_names(at: Path) -> object:
    """100,000 entries, made on the server beforehand: reading, and removing some while reading on."""
    listed = os.listdir(at.parent / "many")
    places = {name: number for number, name in enumerate(listed)}
    return [len(listed), len(places), (at.parent / "many" / "name-99999").exists(), "name-77777" in places]


def removed_while_listed(at: Path) -> object:
    for number in range(3000):
        (at / f"file-{number}").touch()
    with os.scandir(at) as entries:
        for entry in entries:
            os.unlink(entry.path)
    left = os.listdir(at)
    shutil.rmtree(at)
    return [len(left), at.exists()]


CASES = (
    creation,
    renaming,
    links,
    unlinked_while_open,
    lengths,
    appending,
    times,
    permissions,
    extended_attributes,
    names,
    special_files,
    mapped,
    many_names,
    removed_while_listed,
)


def main() -> None:
    """Run the cases in new directories of DIRECTORY. Further arguments name the only cases to run."""
    os.umask(0o022)
    results = {}
    for case in CASES:
        if sys.argv[2:] and case.__name__ not in sys.argv[2:]:
            continue
        at = Path(sys.argv[1], case.__name__)
        at.mkdir()
        try:
            results[case.__name__] = case(at)
        except Exception as error:
            results[case.__name__] = f"{type(error).__name__}: {error}".replace(sys.argv[1], "")
    print(json.dumps(results))


if __name__ == "__main__":
    main()

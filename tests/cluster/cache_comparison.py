# SPDX-License-Identifier: GPL-3.0-or-later
"""Two users change the same files through the cache and at the main site, as a seed chooses.

Each call is repeated in a local directory, and must have the same result there. The office usually waits for
the cache's stated age after a change at the main site. Its hasty programs do not wait. They may get ESTALE
for a file that has changed, and must never destroy what they have not read.

    python -m tests.cluster.cache_comparison FIRST END [--stream] [--no-guest] [--tree CHECKOUT]
"""

from __future__ import annotations

import argparse
import itertools
import json
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any, Final

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.bed import Bed
from tests.cluster import cache_agent
from tests.cluster.cache_stage import LIMIT_S, OFFICE, PLACE, SERVER, SHARE, ClusterStage, Stage
from tests.cluster.guest import Guest
from tests.cluster.nfs_stage import ROOT

_ALICE, _BOB = 2001, 2002
#: Both users may write to all files, but only Alice may change the names in her directory.
_DIRECTORIES: Final = {"alice": 0o755, "both": 0o777}
_NAMES: Final = ("alice/a", "alice/b", "both/c", "both/d")
_ROUNDS: Final = 3
_SIDE_BY_SIDE: Final = 25
_MAX_AGE_S: Final = 2.0
#: A stream that is further behind counts as lost.
_STREAM_AGE_S: Final = 3.0
#: The kernel keeps attributes for 25 ms, and a file's times may advance only every 10 ms.
_TICK_S: Final = 0.05
_LEFTOVER_S: Final = 15.0
_GUEST: Final = "10.78.0.150"
_TWIN: Final = "/tmp/twin"

Call = list[Any]


class Site:
    """The connection to one `cache_agent`."""

    def __init__(self, name: str, lab: Lab, address: str, port: int) -> None:
        def connect() -> bool:
            with suppress(ConnectionRefusedError):
                self._socket = socket.create_connection((address, port), LIMIT_S)
                return True
            return False

        with lab.network(OFFICE):
            wait_until(f"the agent '{name}' listens", connect, timeout_s=2 * LIMIT_S, pause_s=0.1)
        self.name, self._lines, self._mutex = name, self._socket.makefile("rb"), threading.Lock()

    def run(self, uid: int, *calls: Call) -> list[Any]:
        with self._mutex:
            self._socket.sendall(json.dumps([uid, calls]).encode() + b"\n")
            return list(json.loads(self._lines.readline()))

    def close(self) -> None:
        self._lines.close()
        self._socket.close()


@dataclass(frozen=True, slots=True)
class Sites:
    """`share` and `twin_path` are the exported and the local directory, as this machine sees them."""

    office: Site
    main: Site
    twin: Site
    share: Path
    twin_path: Path
    has_stream: bool
    #: Returns when the cache has to show all earlier changes.
    wait_for_age: Callable[[], None]


@dataclass(slots=True)
class _Held:
    """A file that stays open."""

    slot: str
    site: Site
    uid: int
    inode: int
    may_write: bool
    #: It shows all changes, because its site has opened the file for writing.
    is_live: bool
    #: The main site has changed it, and a reader at the office may keep its version.
    may_be_old: bool = False
    #: It has no name any more, and NFS need not keep it.
    is_lost: bool = False


class Seed:
    def __init__(self, sites: Sites, seed: int) -> None:
        self._sites, self._random, self._top = sites, Random(seed), f"seed-{seed}"
        self._paths = [f"{self._top}/{name}" for name in _NAMES]
        self._directories = [f"{self._top}/{name}" for name in _DIRECTORIES]
        self._held: list[_Held] = []
        self._numbers = itertools.count()
        self.story: list[str] = []

    def play(self) -> None:
        """Raises AssertionError, whose message begins with the checker's name."""
        office, main = self._sites.office, self._sites.main
        self._do(office, _ALICE, ["mkdir", self._top, 0o755])
        for directory, mode in zip(self._directories, _DIRECTORIES.values(), strict=True):
            self._do(office, _ALICE, ["mkdir", directory, mode])
        for _ in range(_ROUNDS):
            for _ in range(10):
                self._step(office)
            if self._random.random() < 0.5:
                self._do(office, _BOB, ["describe", *self._directories])
            time.sleep(_TICK_S)
            before = self._describe()
            for _ in range(4):
                self._step(main)
            time.sleep(_TICK_S)
            changed = {path for path, file in self._describe().items() if file != before.get(path)}
            self._hasty_step(changed)
            self._sites.wait_for_age()
            self._compare()
        self._do(main, _BOB, ["describe", *self._directories])
        self._random.shuffle(self._held)
        while self._held:
            self._close(self._held[0])
        self._check_leftovers()

    def describe_server(self) -> str:
        share = self._sites.share
        files = {each.name: each.read_bytes() for at in self._directories for each in (share / at).glob("*")}
        summaries = {name: cache_agent.summary(data) for name, data in files.items()}
        return f"the server has {summaries}"

    def _step(self, site: Site) -> None:
        choose, uid = self._random.choice, self._random.choice([_ALICE, _ALICE, _BOB])
        existing = [each for each in self._paths if self._inode(each)]
        path, other = choose(existing or self._paths), choose(self._paths)
        own = [each for each in self._held if each.site is site]
        verbs = ["hold", "hold", "write", "write", "write", "save", "link", "rename", "unlink", "other"]
        match choose(verbs + ["use"] * 2 * min(len(own), 3)):
            case "hold":
                mode = choose(["r", "r", "r+", "w"])
                self._hold(site, choose([_ALICE, _BOB]), path if mode == "r" else other, mode)
            case "use":
                self._use(choose(own))
            case "write":
                mode = choose(["r+", "r+", "a", "w"])
                self._write(site, uid, choose([path, other]), mode)
            case "save":
                self._write(site, _ALICE, temporary := f"{path}.new", "w")
                self._do(site, _ALICE, ["rename", temporary, path])
            case "link" if not self._inode(other):
                self._do(site, uid, ["link", path, other])
            case "link" | "rename":
                # Linux checks no rights if both names have one inode. Two versions are two inodes for it.
                is_same = self._inode(path) == self._inode(other)
                # Linux's NFS client hides an open target first, also if the rename is then refused.
                is_hidden = site is self._sites.main and self._inode(other) in [each.inode for each in own]
                self._do(site, _ALICE if is_same or is_hidden else uid, ["rename", path, other])
            case "unlink":
                self._do(site, uid, ["unlink", path])
            case "other":
                call = choose([["read", path], ["chmod", path, choose([0o666, 0o766])], ["touch", path]])
                self._do(site, uid, call)
                if call[0] == "touch":
                    self._note_change(site, self._inode(path))
        if site is self._sites.office:
            for each in self._held:
                if each.site is site and self._random.random() < 0.5:
                    self._read_held(each)

    def _hold(self, site: Site, uid: int, path: str, mode: str) -> None:
        slot = f"{self._top}-{next(self._numbers)}"
        if self._do(site, uid, ["hold", slot, path, mode]) == [None]:
            inode = self._inode(path)
            for each in self._held:
                each.is_live |= mode != "r" and each.site is site and each.inode == inode
            self._held.append(_Held(slot, site, uid, inode, mode != "r", mode != "r"))
            if mode == "w":
                self._note_change(site, inode)

    def _write(self, site: Site, uid: int, path: str, mode: str) -> None:
        if self._do(site, uid, ["write", path, mode, *self._data()]) == [None]:
            inode = self._inode(path)
            for each in self._held:
                each.is_live |= each.site is site and each.inode == inode
            self._note_change(site, inode)

    def _use(self, held: _Held) -> None:
        verb = self._random.choice(["pwrite"] * 4 + ["ftruncate", "close"])
        if held.is_lost or verb == "close":
            self._close(held)
        elif not held.may_write:
            self._read_held(held)
        else:
            arguments = self._data() if verb == "pwrite" else [self._random.choice([0, 5, 9000])]
            self._do(held.site, held.uid, [verb, held.slot, *arguments])
            self._note_change(held.site, held.inode)

    def _read_held(self, held: _Held) -> None:
        if held.is_lost:
            return
        if held.may_be_old and not held.is_live:
            self._run(held.site, held.uid, ["pread", held.slot])
        else:
            self._do(held.site, held.uid, ["pread", held.slot])

    def _close(self, held: _Held) -> None:
        self._held.remove(held)
        result = self._run(held.site, held.uid, ["close", held.slot])
        self._sites.twin.run(held.uid, ["close", held.slot])
        assert result == [None] or held.is_lost, f"differs: close gives {result}"

    def _hasty_step(self, changed: set[str]) -> None:
        """A program at the office goes on at once after the main site has changed these paths."""
        office, choose = self._sites.office, self._random.choice
        writers = [each for each in self._held if each.site is office and each.may_write and not each.is_lost]
        existing = [each for each in self._paths if self._inode(each)]
        if writers and self._random.random() < 0.5:
            held = choose(writers)
            self._do(office, held.uid, ["pwrite", held.slot, *self._data()])
        elif existing:
            self._read_and_destroy(choose(sorted(changed) * 3 + existing), changed)

    def _read_and_destroy(self, path: str, changed: set[str]) -> None:
        """As `mv` to another file system, `sed -i`, and editors that truncate."""
        office, temporary = self._sites.office, f"{path}.new"
        call = self._random.choice([["unlink", path], ["rename", temporary, path], ["truncate", path, 0]])
        if call[0] == "truncate" and self._random.random() < 0.5:
            call = ["write", path, "w", *self._data()]
        if call[0] == "rename":
            self._write(office, _ALICE, temporary, "w")
        result = self._run(office, _ALICE, ["read", path], call)
        if path in changed and result == ["ENOENT"]:  # the name is new
            self._sites.wait_for_age()
            result = self._run(office, _ALICE, ["read", path], call)
        elif path in changed and result[-1] == "ESTALE":
            result = self._run(office, _ALICE, ["read", path], call)
        expected = self._run_twin(office, _ALICE, ["read", path], call)
        assert result[-1] == expected[-1], f"differs: {result}, and not {expected}"
        assert result == expected, f"destroyed: {expected[0]} of {path}, after reading {result[0]}"

    def _compare(self) -> None:
        self._do(self._sites.office, self._random.choice([_ALICE, _BOB]), ["describe", *self._directories])
        for each in self._held:
            self._read_held(each)

    def _check_leftovers(self) -> None:
        def names(root: Path) -> set[str]:
            return {f"{at}/{each.name}" for at in self._directories for each in (root / at).iterdir()}

        deadline_s = time.monotonic() + _LEFTOVER_S
        while left := names(self._sites.share) ^ names(self._sites.twin_path):
            assert time.monotonic() < deadline_s, f"leftover: {sorted(left)}"
            time.sleep(0.1)

    def _do(self, site: Site, uid: int, *calls: Call) -> list[Any]:
        result, expected = self._run(site, uid, *calls), self._run_twin(site, uid, *calls)
        assert result == expected, f"differs: {site.name} gets {result}, and not {expected}"
        return result

    def _run(self, site: Site, uid: int, *calls: Call) -> list[Any]:
        result = site.run(uid, *calls)
        self.story.append(f"{site.name}, user {uid}: {list(calls)} -> {result}")
        return result

    def _run_twin(self, site: Site, uid: int, *calls: Call) -> list[Any]:
        """An open file without a name counts as lost, unless the office has both opened and removed it."""
        named = {self._inode(each) for each in self._paths}
        result = self._sites.twin.run(uid, *calls)
        gone = named - {self._inode(each) for each in self._paths}
        for each in self._held:
            each.is_lost |= each.inode in gone and self._sites.main in (site, each.site)
        return result

    def _note_change(self, site: Site, inode: int) -> None:
        for each in self._held:
            each.may_be_old |= each.inode == inode and site is self._sites.main and each.site is not site

    def _describe(self) -> dict[str, str]:
        """The content that each path should have."""
        (files,) = self._sites.twin.run(0, ["describe", *self._directories])
        return {path: content for path, (content, *_) in files.items()}

    def _inode(self, path: str) -> int:
        file = self._sites.twin_path / path
        return file.stat().st_ino if file.exists() else 0

    def _data(self) -> list[Any]:
        """An offset, a text, and how often it is repeated. Most writes leave the length as it is."""
        choose = self._random.choice
        return [choose([0, 0, 4, 40, 5000]), f"<{next(self._numbers):02}>", choose([1, 1, 1, 20, 1500, 8000])]


@contextmanager
def open_sites(*, has_stream: bool, has_guest: bool, tree: Path = ROOT) -> Iterator[Sites]:
    """A lab for any number of seeds. Without a guest, the main site works in the exported directory."""
    with ExitStack() as stack:
        if has_stream:
            stage: Stage = ClusterStage(stack.enter_context(Bed(1, [], clients=2)))
            stage.share.chmod(0o777)
        else:
            stage = Stage(stack.enter_context(Lab(nodes=1, clients=2)))
            stage.start_server()
        lab, stage.tree = stage.lab, tree
        lab.run(OFFICE, ["ls", f"{tree}/ctdbpy"], timeout_s=LIMIT_S)  # or the installed cache would run

        def start(name: str, host: str, directory: str, port: int) -> Site:
            argv = [sys.executable, "-S", cache_agent.__file__, directory, str(port)]
            lab.spawn(host, argv, lab.path(host, "/var/log/agent.log"))
            return stack.enter_context(closing(Site(name, lab, lab.address(host), port)))

        if has_guest:
            guest = stack.enter_context(closing(Guest(lab, "c1", _GUEST)))
            options = "vers=3,nolock,proto=tcp,mountproto=tcp,acregmin=0,acregmax=0,lookupcache=none"
            guest.run(f"mount -t nfs -o {options} {stage.source} /mnt", timeout_s=2 * LIMIT_S)
            guest.start(f"python3 -S {cache_agent.__file__} /mnt 7000 --nfs", "agent.log")
            main = stack.enter_context(closing(Site("main site", lab, _GUEST, 7000)))
        else:
            main = start("main site", SERVER, SHARE, 7000)
        # With the stream nothing grows old, so only a report can bring a change.
        stage.mount(*ClusterStage.TOLD * has_stream, "--max-age", str(3000 if has_stream else _MAX_AGE_S))
        stage.wait_for("is_told", has_stream)
        lab.shell(SERVER, f"mkdir -m 777 {_TWIN}")
        office, twin = start("office", OFFICE, PLACE, 7000), start("twin", SERVER, _TWIN, 7001)
        mutex = threading.Lock()  # `status` changes the working directory

        def wait_for_age() -> None:
            time.sleep((_STREAM_AGE_S if has_stream else _MAX_AGE_S) + _TICK_S)
            with mutex:
                stage.wait_for("is_told", has_stream)
            time.sleep(_TICK_S)

        yield Sites(office, main, twin, stage.share, lab.path(SERVER, _TWIN), has_stream, wait_for_age)


def failures(sites: Sites, seeds: range) -> Iterator[str]:
    """Play the seeds side by side, as they mostly wait. Gives a report for each one that fails."""

    def play(number: int) -> str:
        seed = Seed(sites, number)
        try:
            seed.play()
        except AssertionError as error:
            replay = f"replay: python -m {__spec__.name} {number} {number + 1}"
            replay += " --stream" if sites.has_stream else ""
            return "\n    ".join([f"seed {number}: {error}", *seed.story, seed.describe_server(), replay])
        return ""

    with ThreadPoolExecutor(_SIDE_BY_SIDE) as pool:
        yield from filter(None, pool.map(play, seeds))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int)
    parser.add_argument("end", type=int)
    parser.add_argument("--stream", action="store_true", help="with the stream of changes")
    parser.add_argument("--no-guest", action="store_true", help="without Linux's NFS client")
    parser.add_argument("--tree", type=Path, default=ROOT, help="a built checkout that the lab can see")
    given, count = parser.parse_args(), 0
    with open_sites(has_stream=given.stream, has_guest=not given.no_guest, tree=given.tree) as sites:
        for report in failures(sites, seeds := range(given.first, given.end)):
            print(report, flush=True)
            count += 1
    print(f"{count} of {len(seeds)} seeds have failed")
    return int(count > 0)


if __name__ == "__main__":
    sys.exit(main())

# SPDX-License-Identifier: GPL-3.0-or-later
"""The clients of a soak. They work all the time, reconnect after any error, and record what they are told.

Each address has a writer, and a contender for each of `CONTESTED`. Each node commits to a persistent database
with Samba's dbwrap_tool. No client caches anything, so each answer is the server's. An iSCSI initiator
writes to the LUN, and `nfs_workloads` has the NFS clients.
"""

from __future__ import annotations

import itertools
import re
import threading
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import closing
from functools import partial
from random import Random
from typing import Final

from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.iscsi import IscsiWriter
from ctdbpy.lab.soak.history import History, Hold, ReadBack
from ctdbpy.lab.soak.nas import POSIX_SHARE, SHARE, Nas
from ctdbpy.lab.soak.nfs_workloads import NfsWorkloads

#: The files for which clients compete, with their shares. "open" is opened exclusively, others are locked.
CONTESTED: Final = {"open": SHARE, "lock": SHARE, "posix-lock": POSIX_SHARE}
#: Long holds last into the next fault, and short ones make records move between the nodes.
_HOLDS_S: Final = (0, 0, 0, 0.5, 2, 8, 25, 60)
_INTERVAL_S: Final = 0.4
_COMMIT_INTERVAL_S: Final = 2.0
_COMMIT_TIMEOUT_S: Final = 60.0
_PROBE_TIMEOUT_S: Final = 10.0
_RECORD_BYTES: Final = 16
_READ_BYTES: Final = 1 << 16
#: Without the option, an smb.conf that does not load would make it write to a local file.
_DBWRAP_TOOL: Final = "dbwrap_tool --option=clustering=yes --persistent soak.tdb"
_ISCSI_WRITER: Final = "the iSCSI writer"
_BUSY: Final = (smb.SHARING_VIOLATION, smb.LOCK_NOT_GRANTED, smb.LOCK_CONFLICT)


class Workloads:
    """The clients. While `hurry` is set, holders let go at once, so that each contender gets its turn."""

    def __init__(
        self, nas: Nas, history: History, stopping: threading.Event, log: Callable[[str], None]
    ) -> None:
        self._nas = nas
        self._history = history
        self._stopping = stopping
        self.hurry = threading.Event()
        self._numbers = itertools.count(1)
        #: By address: how many records its writer has had acknowledged.
        self.records = dict.fromkeys(nas.addresses, 0)
        #: By key: the node that has acknowledged it, and when.
        self.commits: dict[str, tuple[str, float]] = {}
        self.nfs: NfsWorkloads | None = None
        if nas.bed and nas.spec.serves("nfs"):
            self.nfs = NfsWorkloads(nas.bed, history, stopping, log, nas.client_of)
        self.iscsi: IscsiWriter | None = None
        if nas.bed and nas.spec.serves("iscsi"):
            self.iscsi = IscsiWriter(
                nas.bed,
                _INTERVAL_S,
                lambda text: history.errors.append((time.monotonic(), _ISCSI_WRITER, text)),
            )

    def create_contested(self) -> bool:
        """Give the contested files their first record. Returns False if that fails.

        The kernel's CephFS client reads nothing of an open file that it has last seen empty, under ctdbd, too
        (docs/troubleshooting/known-issues.md).
        """
        try:
            with closing(self._nas.connect(self._nas.addresses[0])) as connection:
                for name in CONTESTED:
                    file = _open(connection, name)
                    connection.call(smb.write(file, 0, _record(0), through=True))
                    connection.call(smb.close(file))
        except (OSError, smb.SmbError):
            return False
        return True

    def loops(self) -> Iterator[Callable[[], None]]:
        """Yield one function for each client. They run until the soak stops, in the clients' network."""
        for address in self._nas.addresses:
            name = self._history.writers[address] = f"the writer at {address}"
            yield self._client(name, address, SHARE, self._write)
            if address != self._history.remote_address:
                self._history.main_clients.append(name)
            for file, share in CONTESTED.items():
                name = f"the contender for '{file}' at {address}"
                yield self._client(name, address, share, partial(self._contend, file))
        for host in self._nas.hosts:
            yield partial(self._commit, host, self._history.progress.setdefault(_committer(host), []))
        if self.nfs:
            yield from self.nfs.loops()
        if self.iscsi:
            self._history.progress[_ISCSI_WRITER] = self.iscsi.progress
            yield partial(self.iscsi.run, self._stopping)

    def read_back(self) -> dict[str, ReadBack | None]:
        """Read all that was acknowledged: each writer's records at another address, commits on each node."""
        nas = self._nas
        results = {
            f"the records of {address}": self.read_records(address, nas.addresses[index - 1])
            for index, address in enumerate(nas.addresses)
        }
        for host, commits in zip(nas.hosts, nas.on_all_nodes(self.read_commits), strict=True):
            results[f"the commits on {host}"] = commits
        if self.nfs:
            results |= {
                f"the appends by NFSv{each}": self.nfs.read_appends(each) for each in self.nfs.appends
            }
        if self.iscsi:
            results["the iSCSI disk"] = _read_blocks(self.iscsi)
        return results

    def is_usable(self, address: str) -> bool:
        """Return whether a new client can log in at an address, and write a new file."""
        try:
            with closing(self._nas.connect(address, _PROBE_TIMEOUT_S)) as connection:
                name, access = f"probe-{next(self._numbers)}", smb.READ_AND_WRITE | smb.DELETE
                file = connection.call(smb.create(name, access, smb.OPEN_IF, smb.DELETE_ON_CLOSE)).handle
                connection.call(smb.write(file, 0, b"probe", through=True))
        except (OSError, smb.SmbError):
            return False
        return True

    def has_committed(self, host: str, since_s: float) -> bool:
        """Return whether a node has acknowledged a commit since this time."""
        return max(self._history.progress[_committer(host)], default=0) > since_s

    def give_up_commits(self, hosts: Collection[str], since_s: float) -> None:
        """These nodes are lost, and what they have committed since this time may be lost with them."""
        for key, (host, at_s) in self.commits.copy().items():
            if host in hosts and at_s > since_s:
                del self.commits[key]

    def read_records(self, address: str, place: str) -> ReadBack | None:
        """Read one writer's records at the address `place`. Returns None if that fails.

        No read goes beyond the acknowledged records: ceph-fuse returns wrong data if a read crosses the end
        of a file that another node is extending (docs/troubleshooting/known-issues.md).
        """
        acknowledged = frozenset(map(str, range(self.records[address])))
        size = len(acknowledged) * _RECORD_BYTES
        try:
            with closing(self._nas.connect(place, _PROBE_TIMEOUT_S)) as connection:
                file, data = _open(connection, f"records-{address}"), b""
                while (rest := size - len(data)) and (
                    part := connection.read(file, len(data), min(rest, _READ_BYTES))
                ):
                    data += part
        except (OSError, smb.SmbError):
            return None
        count = len(data) // _RECORD_BYTES
        found = (each for each in range(count) if data.startswith(_record(each), each * _RECORD_BYTES))
        subject = f"records of the writer at {address}"
        return ReadBack(time.monotonic(), subject, place, acknowledged, frozenset(map(str, found)))

    def read_commits(self, host: str) -> ReadBack | None:
        """List the committed keys on a node. Returns None if that fails."""
        acknowledged = frozenset(self.commits)
        done = self._nas.run(host, f"{_DBWRAP_TOOL} listkeys")
        if done is None or done.returncode != 0:
            return None
        found = frozenset(re.findall(r"n\d+-\d+", done.stdout))
        return ReadBack(time.monotonic(), "commits", host, acknowledged, found)

    def _client(
        self, name: str, address: str, share: str, work: Callable[[smb.SmbConnection, str, list[float]], None]
    ) -> Callable[[], None]:
        progress = self._history.progress[name] = []

        def loop() -> None:
            while not self._stopping.wait(_INTERVAL_S):
                try:
                    with closing(self._nas.connect(address, share=share)) as connection:
                        work(connection, address, progress)
                except (OSError, smb.SmbError) as error:
                    self._history.errors.append((time.monotonic(), name, str(error)))

        return loop

    def _write(self, connection: smb.SmbConnection, address: str, progress: list[float]) -> None:
        file = _open(connection, f"records-{address}")
        while not self._stopping.wait(_INTERVAL_S):
            number = self.records[address]
            connection.call(smb.write(file, number * _RECORD_BYTES, _record(number), through=True))
            self.records[address] += 1
            progress.append(time.monotonic())

    def _contend(self, name: str, connection: smb.SmbConnection, address: str, progress: list[float]) -> None:
        random = Random(next(self._numbers))
        locked = None if name == "open" else _open(connection, name)
        while not self._stopping.wait(_INTERVAL_S * random.uniform(0.5, 1.5)):
            try:
                file = locked or _open(connection, name, sharing=0)
                if locked:
                    connection.call(smb.lock(file, 0, _RECORD_BYTES, smb.LOCK_NOW))
            except smb.SmbError as refusal:
                if refusal.status not in _BUSY:
                    raise
                progress.append(time.monotonic())
                continue
            hold = Hold(name, address, time.monotonic())
            self._history.holds.append(hold)
            try:
                try:
                    self._update(connection, file, hold, random.choice(_HOLDS_S), progress)
                finally:
                    hold.ended_s = time.monotonic()
                connection.call(smb.lock(file, 0, _RECORD_BYTES, smb.UNLOCK) if locked else smb.close(file))
            except smb.SmbError as error:
                # With POSIX locks, a conflict may be the file system's answer, and proves no second holder.
                is_conflict = error.status == smb.LOCK_CONFLICT and CONTESTED[name] != POSIX_SHARE
                hold.is_taken = is_conflict or error.status == smb.RANGE_NOT_LOCKED
                raise

    def _update(
        self, connection: smb.SmbConnection, file: bytes, hold: Hold, duration_s: float, progress: list[float]
    ) -> None:
        """Read the file, and write to it for as long as the hold lasts."""
        text = connection.read(file, 0, _RECORD_BYTES).strip(b"\0\n") or b"0"
        hold.found = int(text) if text.isdigit() else -1
        while not self._stopping.is_set():
            number = hold.unanswered = next(self._numbers)
            sent_s = time.monotonic()
            connection.call(smb.write(file, 0, _record(number), through=True))
            hold.confirmed_s = sent_s
            hold.written.append(number)
            hold.unanswered = None
            progress.append(time.monotonic())
            if progress[-1] - sent_s > _INTERVAL_S and len(hold.written) > 1:
                continue  # The write has waited. Only the next one shows whether the hold has lasted.
            if self.hurry.is_set() or progress[-1] - hold.granted_s >= duration_s:
                return
            self.hurry.wait(_INTERVAL_S)

    def _commit(self, host: str, progress: list[float]) -> None:
        while True:
            key = f"{host}-{next(self._numbers)}"
            done = self._nas.run(host, f"exec {_DBWRAP_TOOL} store {key} string value", _COMMIT_TIMEOUT_S)
            if done is not None and done.returncode == 0:
                self.commits[key] = (host, time.monotonic())
                progress.append(time.monotonic())
            if self._stopping.wait(_COMMIT_INTERVAL_S):
                return


def _committer(host: str) -> str:
    return f"the committer on {host}"


def _read_blocks(writer: IscsiWriter) -> ReadBack | None:
    try:
        acknowledged, found = (frozenset(map(str, each)) for each in writer.read_back())
    except OSError:
        return None
    return ReadBack(time.monotonic(), "iSCSI blocks", writer.address, acknowledged, found)


def _open(connection: smb.SmbConnection, name: str, sharing: int = smb.SHARE_ALL) -> bytes:
    return connection.call(smb.create(name, smb.READ_AND_WRITE, smb.OPEN_IF, sharing=sharing)).handle


def _record(number: int) -> bytes:
    return b"%015d\n" % number

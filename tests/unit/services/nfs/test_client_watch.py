# SPDX-License-Identifier: GPL-3.0-or-later
"""The process that records NFS clients, on directories in the formats of rpc.statd and NFS-Ganesha."""

from __future__ import annotations

import os
import queue
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest

from ctdbpy.services.nfs.locking import lock_clients
from ctdbpy.services.nfs.locking.client_watch import ClientWatcher
from ctdbpy.services.nfs.servers.ganesha import Ganesha
from ctdbpy.services.nfs.shared_state import SharedState
from ctdbpy.services.runtime.event import ScriptEvent

LIMIT_S = 5
CLIENT = "::ffff:192.0.2.9-(20:Linux NFSv4.2 clerk)"


class Cluster:
    """Keeps the records. It ends when its pipe is closed, like a daemon's socket."""

    pnn = 0

    def __init__(self) -> None:
        self.noted: queue.Queue[object] = queue.Queue()
        self._end, self._life = os.pipe()

    def fileno(self) -> int:
        return self._end

    def epoch(self) -> int:
        return 1

    def record_v4_clients(self, _pnn: int, clients: set[str]) -> None:
        self.noted.put(clients)

    def end(self) -> None:
        os.close(self._life)


class Stage:
    """A running watcher."""

    def __init__(self, directory: Path, patch: pytest.MonkeyPatch) -> None:
        self.statd, self.records = directory / "statd" / "sm", directory / "v4recov"
        self.statd.mkdir(parents=True)
        configuration = directory / "ganesha.conf"
        configuration.write_text(f'NFSv4 {{ RecoveryRoot = "{directory}"; }}')
        options = {"CTDB_SOCKET": str(directory / "socket"), "CTDB_GANESHA_CONF": str(configuration)}
        event = ScriptEvent("watch", (), directory, directory, options)
        server = Ganesha(event)
        patch.setattr(server, "statd_directory", lambda: self.statd.parent)
        self.cluster = Cluster()
        patch.setattr(lock_clients, "record_monitored", self._note)
        self.acknowledged = directory / "nfs-clients"
        watcher = ClientWatcher(event, server, cast(SharedState, self.cluster))
        self.thread = threading.Thread(target=lambda: all(iter(watcher.step, False)), daemon=True)
        self.thread.start()

    def _note(self, _event: ScriptEvent, _records: Any, watched: dict[str, float]) -> None:
        self.cluster.noted.put(set(watched))

    def next(self) -> object:
        return self.cluster.noted.get(timeout=LIMIT_S)

    def lock(self, client: str) -> None:
        """Record a client as rpc.statd does: under another name first."""
        new = self.statd / f"{client}.new"
        new.write_text(f"0100007f 000186b5 00000003 00000010 {'0' * 32} {client} server\n")
        new.rename(self.statd / client)


@pytest.fixture
def stage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Stage]:
    stage = Stage(tmp_path, monkeypatch)
    yield stage
    stage.cluster.end()
    stage.thread.join(LIMIT_S)
    assert not stage.thread.is_alive(), "it ends with the daemon"


def test_a_client_with_a_lock_is_recorded_once(stage: Stage) -> None:
    for _ in range(20):
        stage.lock("192.0.2.9")
        (stage.statd / "192.0.2.9").unlink()
    stage.lock("192.0.2.9")
    seen = [stage.next()]
    stage.lock("192.0.2.8")
    while seen[-1] != {"192.0.2.8"}:
        seen.append(stage.next())
    # A file may be gone before it is read. Then there is no client to record.
    assert [each for each in seen if each] == [{"192.0.2.9"}, {"192.0.2.8"}]


def test_a_client_is_recorded_the_next_time_if_its_file_was_gone_too_soon(stage: Stage) -> None:
    # The file is listed, but gone when it is read.
    (stage.statd / "192.0.2.9").symlink_to("nowhere")
    stage.lock("192.0.2.8")
    seen = stage.next()
    while seen != {"192.0.2.8"}:
        seen = stage.next()
    (stage.statd / "192.0.2.9").unlink()
    stage.lock("192.0.2.9")
    while seen != {"192.0.2.9"}:
        seen = stage.next()


def test_clients_of_nfsv4_are_recorded_as_they_come_and_go(stage: Stage) -> None:
    """Also if NFS-Ganesha creates its directories later."""
    client = stage.records / "node0" / CLIENT
    client.mkdir(parents=True)
    seen = stage.next()
    while seen != {CLIENT}:
        seen = stage.next()
    client.rmdir()
    assert stage.next() == set()
    client.mkdir()
    assert stage.next() == {CLIENT}

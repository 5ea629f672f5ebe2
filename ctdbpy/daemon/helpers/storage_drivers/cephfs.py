# SPDX-License-Identifier: GPL-3.0-or-later
"""The storage driver for CephFS: it evicts and blocklists all sessions from a lost node's address.

The MDS then gives the node's capabilities and locks to others, and the OSDs refuse its writes.

Source: "Ceph file system client eviction" in Ceph's manual; MDSRank::apply_blocklist.
"""

from __future__ import annotations

import importlib
import json
import os
import re
import select
import site
import threading
import time
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, NamedTuple

from ctdbpy.config.schema.storage import CEPHFS, mount_points
from ctdbpy.errors import HostError

#: The monitors store all evictions that arrive together in one round, and make about one round a second.
_PARALLEL_MAX: Final = 256
#: In these states an MDS has loaded its sessions.
_HAS_SESSIONS: Final = ("up:reconnect", "up:rejoin", "up:clientreplay", "up:active", "up:stopping")
#: An MDS closes blocklisted sessions by itself. An explicit eviction costs another round, so wait first.
_BLOCKLIST_WAIT_S: Final = 0.3
#: A session keeps its locks until the MDS has journalled its end, which may wait for a lost OSD.
_JOURNAL_WAIT_S: Final = 5.0
_POLL_S: Final = 0.05
#: Finds the host in "v1:10.0.0.1:0/123" and in "[fd00::1]:0/123".
_HOST: Final = re.compile(r"(?:(\d+(?:\.\d+){3})|\[([0-9a-f:.]+)\]):\d+/")
_TIMEOUTS: Final = {"client_mount_timeout": "15", "rados_mon_op_timeout": "15"}


class _Session(NamedTuple):
    fs: str
    mds: str
    client_id: int
    address: str


class CephFsDriver:
    """Keeps connections to the monitors and to each active MDS. It has no session of its own."""

    def __init__(self, user: str = "admin", conf: str = "", fs: str = "") -> None:
        self._user = user.removeprefix("client.")
        self._conf = conf
        self._fs = fs
        self._connect_lock = threading.Lock()
        self._rados: Any = None
        self._cephfs: Any = None
        #: The file systems in which this host has had sessions.
        self._used: frozenset[str] = frozenset()

    def prepare(self) -> list[str]:
        own = self._connect()
        sessions = self._sessions(own)
        if not sessions and mount_points(CEPHFS):
            raise HostError(f"CephFS is mounted, but has no session from this host's address {own[0]}")
        self._used |= {each.fs for each in sessions}
        return own

    def disconnect(self, private: str, addresses: Sequence[str]) -> None:
        """Does nothing: only Ceph's monitors can mark a server as down."""

    def release(self, pnn: int, private: str, addresses: Sequence[str]) -> str:
        hosts = addresses or [private]
        if shared := set(hosts).intersection(self._connect()):
            raise HostError(f"Ceph sees node {pnn} and this node at the same address, {min(shared)}")
        sessions = self._sessions(hosts)
        if not (sessions or addresses):
            raise HostError(f"node {pnn} has not told its address for Ceph, and {private} has no session")
        with ThreadPoolExecutor(_PARALLEL_MAX) as pool:
            list(pool.map(self._blocklist, {each.address for each in sessions}))
            remaining = self._wait_until_closed(sessions, hosts, _BLOCKLIST_WAIT_S)
            list(pool.map(self._evict, remaining))
        summary = f"sessions from {', '.join(hosts)} evicted: {len({each.client_id for each in sessions})}"
        if self._wait_until_closed(remaining, hosts, _JOURNAL_WAIT_S):
            return f"{summary}; the MDS has not freed their locks yet, so NFSv4 clients may lose theirs"
        return summary

    def _connect(self) -> list[str]:
        """Returns this host's addresses, as the monitors see them."""
        with self._connect_lock:
            if self._rados is None:
                rados, cephfs = _import("rados"), _import("cephfs")
                try:
                    cluster = rados.Rados(rados_id=self._user, conffile=self._conf, conf=_TIMEOUTS)
                    cluster.connect()
                    client = cephfs.LibCephFS(rados_inst=cluster)
                    client.init()
                except (rados.Error, cephfs.Error) as error:
                    raise HostError(f"cannot connect to Ceph as 'client.{self._user}': {error}") from None
                self._rados, self._cephfs = cluster, client
        return hosts_in(self._rados.get_addrs())

    def _sessions(self, hosts: Collection[str]) -> list[_Session]:
        """The sessions from these hosts. Raises HostError unless all can be found."""
        return [
            _Session(fs, mds, session["id"], session["inst"].split()[-1])
            for fs, mds in serving_mds(self._command("", "fs dump"), self._fs, self._used)
            for session in self._command(mds, "session ls")
            if session["state"] != "closed" and any(host in hosts for host in hosts_in(session["inst"]))
        ]

    def _wait_until_closed(
        self, sessions: Collection[_Session], hosts: Collection[str], timeout_s: float
    ) -> set[_Session]:
        """Returns the sessions that are left."""
        remaining, until_s = set(sessions), time.monotonic() + timeout_s
        while (
            remaining
            and (remaining := remaining.intersection(self._sessions(hosts)))
            and time.monotonic() < until_s
        ):
            select.select([], [], [], _POLL_S)
        return remaining

    def _blocklist(self, address: str) -> None:
        self._command("", "osd blocklist", blocklistop="add", addr=address)

    def _evict(self, session: _Session) -> None:
        self._command(session.mds, "session evict", filters=[f"id={session.client_id}"])

    def _command(self, mds: str, prefix: str, **arguments: object) -> Any:
        """Send a command to the MDS with this gid, or with "" to the monitors."""
        command = json.dumps({"prefix": prefix, "format": "json", **arguments})
        status, answer, text = (
            self._cephfs.mds_command(mds, command, b"") if mds else self._rados.mon_command(command, b"")
        )
        if status:
            raise HostError(f"Ceph refuses '{prefix}': {text or os.strerror(abs(status))}")
        return json.loads(answer) if answer.strip() else None


def hosts_in(text: str) -> list[str]:
    """The IP addresses in one or several of Ceph's entity addresses."""
    return sorted({four or six for four, six in _HOST.findall(text)})


def serving_mds(dump: Any, name: str, used: Collection[str] = ()) -> list[tuple[str, str]]:
    """File system and gid of each rank of one file system, or with "" of all.

    Raises HostError if a rank is down, unless only other file systems are known to be `used`.
    """
    maps = [each["mdsmap"] for each in dump["filesystems"] if name in ("", each["mdsmap"]["fs_name"])]
    if not maps:
        raise HostError(f"Ceph has no file system{f' {name!r}' if name else ''}")
    gids = []
    for mdsmap in maps:
        ready = {mds["rank"]: mds["gid"] for mds in mdsmap["info"].values() if mds["state"] in _HAS_SESSIONS}
        missing = set(mdsmap["in"]) - ready.keys()
        if missing and (not used or mdsmap["fs_name"] in used):
            raise HostError(f"rank {min(missing)} of file system {mdsmap['fs_name']!r} has no active MDS")
        gids += [(mdsmap["fs_name"], str(gid)) for gid in ready.values()]
    return gids


def _import(name: str) -> Any:
    # The daemon starts its helpers without site-packages.
    site.main()
    try:
        return importlib.import_module(name)
    except ImportError:
        raise HostError(f"Python has no module '{name}'; install python3-cephfs") from None

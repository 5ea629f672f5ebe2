# SPDX-License-Identifier: GPL-3.0-or-later
"""The storage driver for CephFS: it evicts and blocklists the sessions of a host's lost boot.

The MDS then gives the node's capabilities and locks to others, and the OSDs refuse its writes.

Source: "Ceph file system client eviction" in Ceph's manual; MDSRank::apply_blocklist, Session::dump.
"""

from __future__ import annotations

import errno
import math
import os
import re
import socket
import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

from ctdbpy.conditions import codes
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.schema.mounts import Mount, read_mounts
from ctdbpy.config.schema.storage import CEPHFS, RESTART_MDS, may_restart_mds, mounts_of
from ctdbpy.core.effects import LostBoot
from ctdbpy.daemon.helpers.storage_drivers import mds_stats
from ctdbpy.daemon.helpers.storage_drivers.coverage import find_gap
from ctdbpy.daemon.helpers.storage_drivers.driver import (
    SILENT,
    WORKS,
    EvictingDriver,
    MountFinding,
    NoteSessions,
    Prepared,
)
from ctdbpy.daemon.helpers.storage_drivers.evicted_smbds import EvictedSmbds
from ctdbpy.daemon.helpers.storage_drivers.libceph import CephClient, CephError
from ctdbpy.errors import HostError
from ctdbpy.policy import rules
from ctdbpy.waiting import attempts, sleep_until
from ctdbpy.wire.profiles import NO_ADDRESS

#: The monitors store all evictions that arrive together in one round, and make about one round a second.
_PARALLEL_MAX: Final = 256
#: In these states an MDS has loaded its sessions.
_HAS_SESSIONS: Final = ("up:reconnect", "up:rejoin", "up:clientreplay", "up:active", "up:stopping")
#: An MDS closes blocklisted sessions by itself. An explicit eviction costs another round, so wait first.
_BLOCKLIST_WAIT_S: Final = 0.3
#: A session keeps its locks until the MDS has journalled its end, which may wait for a lost OSD.
_JOURNAL_WAIT_S: Final = 5.0
_POLL_S: Final = 0.05
#: One attempt waits this long for a client's stat. Attempts stop waiting this long before Ceph's own timeout.
_STAT_WAIT_S: Final = 5.0
_BEFORE_TIMEOUT_S: Final = rules.RESTART_MDS.limits["before_timeout_s"]
_STAT_POLL_S: Final = 0.1
#: One attempt waits this long for an MDS that restarts.
_RESTART_WAIT_S: Final = 15.0
_RESTARTED: Final = "the MDS was restarted first, because this release of Ceph would have crashed"
#: While an MDS does not answer, the monitors are asked at this interval whether it still has its rank.
_MDS_WATCH_S: Final = 0.5
#: How long a host has to accept or refuse a connection.
_ANSWER_TIMEOUT_S: Final = 0.5
#: Ceph's default of an hour is shorter than a virtual machine may be paused. Each entry enlarges the OSD map.
_BLOCKLIST_S: Final = 365 * 86400.0
#: Finds the host in "v1:10.0.0.1:0/123" and in "[fd00::1]:0/123".
_HOST: Final = re.compile(r"(?:(\d+(?:\.\d+){3})|\[([0-9a-f:.]+)\]):\d+/")
_ADDRESS_TYPE: Final = re.compile(r"^(?:v1|v2|any):")
_TIMEOUTS: Final = {"client_mount_timeout": "15", "rados_mon_op_timeout": "15"}
#: Each command to an MDS asks a monitor first. By default, a client waits 30 s for one that has died.
_PROBE_SETTINGS: Final = {"mon_client_ping_interval": "1", "mon_client_ping_timeout": "4"}
#: A probe repeats its question at this interval, because a broken connection loses it.
_PROBE_RETRY_S: Final = 5.0
#: So many questions of one probe may wait for an MDS.
_PROBE_QUESTIONS_MAX: Final = 100
#: What ceph-fuse and the kernel's client return after an eviction.
_EVICTED: Final = (errno.ESHUTDOWN, errno.EACCES, errno.EIO)
#: The user that the manual makes for the driver, and the driver's default.
_USERS: Final = ("ctdbpy", "admin")


def create(options: Mapping[str, str], port: int, note_sessions: NoteSessions) -> CephFsDriver:
    """See `DriverModule`."""
    others = {name: value for name, value in options.items() if name != RESTART_MDS}
    return CephFsDriver(port, note_sessions, **others, may_restart=may_restart_mds(options))


def detect() -> tuple[str, Prepared]:
    """See `DriverModule`."""
    errors = []
    for user in _USERS:
        driver = CephFsDriver(user=user)
        try:
            prepared = driver.prepare()
            driver.check_rights()
            return f"{CEPHFS} user={user}", prepared
        except HostError as error:
            errors.append(str(error))
    raise HostError("; ".join(dict.fromkeys(errors)))


def probe_mount(mount_point: str) -> MountFinding:
    """See `DriverModule`."""
    try:
        # The client asks the MDS for this attribute, whatever it has cached.
        os.getxattr(mount_point, "ceph.dir.rbytes")
    except OSError as error:
        if error.errno in _EVICTED:
            return "evicted", f"CephFS has probably evicted this node: '{mount_point}': {error.strerror}"
        if error.errno == errno.ENOTCONN:
            return "crashed", f"cannot use CephFS at '{mount_point}': its client has ended"
        if error.errno == errno.ECONNABORTED:
            return SILENT
    return WORKS


class Rank(NamedTuple):
    """A rank of a file system, and the MDS that has it; None if that is down."""

    fs: str
    number: int
    gid: int | None


class Session(NamedTuple):
    """A session at one rank. `opened_s`: it began no earlier, on the monotonic clock."""

    rank: Rank
    client_id: int
    address: str
    hostname: str
    opened_s: float
    is_reconnecting: bool = False
    #: If its client is an NFS-Ganesha, the id of that process.
    server_pid: str = ""
    #: Its client is ceph-fuse or the kernel.
    is_mount: bool = False
    #: The id of its client's process, on that host.
    pid: str = ""


class Eviction(NamedTuple):
    """`is_closed`: the MDSs have closed the sessions. `has_restarted`: an MDS was restarted for that."""

    is_closed: bool
    has_restarted: bool = False


class CephFsDriver(EvictingDriver):
    """Keeps connections to the monitors and to each active MDS. It has no session of its own."""

    def __init__(
        self,
        port: int = 0,
        note_sessions: NoteSessions = lambda _client_ids: (),
        user: str = "admin",
        conf: str = "",
        keyring: str = "",
        fs: str = "",
        *,
        may_restart: bool = True,
    ) -> None:
        """port: that of the daemons. note_sessions: see `own_sessions`. The others: the setting's options."""
        self._port = port
        self._may_restart = may_restart
        self._note_sessions = note_sessions
        settings = _TIMEOUTS | ({"keyring": keyring} if keyring else {})
        self._connect = partial(CephClient, user.removeprefix("client."), conf, settings)
        self._connect_for_probes = partial(
            CephClient, user.removeprefix("client."), conf, settings | _PROBE_SETTINGS
        )
        self._probe_client: CephClient | None = None
        self._smbds = EvictedSmbds()
        self._connect_lock = threading.Lock()
        self._client: CephClient | None = None
        self._fs = fs
        #: The file systems that this host has mounted, and its mounts when they were last searched.
        self._used: set[str] = {fs} if fs else set()
        self._mounts: list[Mount] = []
        #: By pnn and `LostBoot.expires_s`: the mounts that attempts to fence this loss have found.
        self._found: dict[tuple[int, float], set[str]] = {}
        self._versions: dict[Rank, str] = {}
        #: When a lost client's stat was last seen waiting for another client.
        self._waited_for_other_s = -math.inf

    def prepare(self) -> Prepared:
        own = hosts_in(self._ceph.addresses())
        sessions = _from(self._sessions(), own)
        maps = [each for each in _maps(self._ceph.ask_monitors("fs dump")) if self._is_used(each["fs_name"])]
        timeout_s, problem, code = max(each["session_timeout"] for each in maps), "", ""
        if not sessions and mounts_of(CEPHFS):
            code = codes.CEPHFS_SESSION_MISSING.name
            problem = (
                f"CephFS is mounted, but has no session from this node's address {own[0]}; "
                "a mount of a container's host is never evicted"
            )
        elif len({each.hostname for each in sessions}) > 1 and not all(map(is_local_address, own)):
            problem = f"Ceph sees this host and others at the same address, {own[0]}"
            own = [NO_ADDRESS]
        # A container may have a boot id of its own, and share its address with the mounts of its host.
        ours = [each.client_id for each in _from(sessions, own) if each.hostname == socket.gethostname()]
        self._smbds.end(
            {each.address: each.pid for each in sessions if each.client_id in ours and not each.is_mount},
            lambda gone: filter(partial(_is_blocked, self._ceph.ask_monitors("osd dump")["blocklist"]), gone),
        )
        used = sorted(each["fs_name"] for each in maps)
        earlier = self._note_sessions(ours)
        mounts = {each.address for each in sessions if each.is_mount and each.client_id not in earlier}
        return Prepared(own, timeout_s, problem, used, earlier, code, sorted(mounts))

    def probe_direct(self, fs: str) -> MountFinding:
        """Return when each MDS of a file system has answered this host. fs: "" for the default one.

        It opens no session, because the MDS would keep the capabilities of one whose process is killed.
        """
        questions: set[Future[Any]] = set()
        while True:
            if len(questions) < _PROBE_QUESTIONS_MAX:
                questions.add(_in_background(partial(self._ask_all_ranks, fs)))
            until_s = time.monotonic() + _PROBE_RETRY_S
            done, questions = wait(questions, _PROBE_RETRY_S, FIRST_COMPLETED)
            for error in (each.exception() for each in done):
                if error is None:
                    return WORKS
                if not (isinstance(error, CephError) and error.number in (errno.ETIMEDOUT, errno.EAGAIN)):
                    return "unreachable", str(error)  # Such as a wrong key, which says nothing about smbd.
            sleep_until(until_s)

    def check_rights(self) -> None:
        """Raise HostError unless the user may change the blocklist. Changes nothing."""
        try:
            # The monitors check the rights first, and then find that this is no address.
            self._blocklist("rehearsal/0")
        except CephError as error:
            if error.number != errno.EINVAL:
                raise

    def rehearse(self) -> str:
        """See `EvictingDriver`."""
        try:
            self._sessions()  # An MDS requires the same rights for all its commands.
            self.check_rights()
        except CephError as error:
            is_key_unusable = self._client is None and error.number != errno.ETIMEDOUT
            if is_key_unusable or error.number in (errno.EACCES, errno.EPERM):
                return str(error)
            raise
        return ""

    def check_coverage(self) -> None:
        """See `EvictingDriver`."""
        own = _from(self._sessions(), hosts_in(self._ceph.addresses()))
        dump = self._ceph.ask_monitors("fs dump")
        names = {each["id"]: each["mdsmap"]["fs_name"] for each in dump["filesystems"]}
        covered = set(filter(self._is_used, names.values()))
        if names.get(dump["default_fscid"]) in covered:
            covered.add("")
        if gap := find_gap(read_mounts(), covered, len({each.client_id for each in own if each.is_mount})):
            raise HostError(f"an eviction is no fence, because {gap}")

    def fence(self, pnn: int, private: str, boot: LostBoot) -> str:
        """See `EvictingDriver`. It spares no session, even if the host answers or may have booted again."""
        self.check_coverage()
        # The node may have replaced a mount since it has told them.
        found = self._found.setdefault((pnn, boot.expires_s), set())
        found.update(
            each.address for each in _from(self._sessions(), boot.addresses or [private]) if each.is_mount
        )
        summary = self.release(pnn, private, replace(boot, was_closed=False, silent_s=None))
        # To find no session proves nothing: it may have timed out, or have another address.
        blocked = self._ceph.ask_monitors("osd dump")["blocklist"]
        if mounts_of(CEPHFS) and not is_any_blocked((*found, *boot.mounts), blocked):
            raise HostError(f"Ceph has neither a session nor a blocklist entry for the mount of node {pnn}")
        return summary

    def disconnect(self, private: str, boot: LostBoot) -> None:
        """Does nothing: only Ceph's monitors can mark a server as down."""

    def release(self, pnn: int, private: str, boot: LostBoot) -> str:
        if boot.was_closed and self._host_answers(private):
            # Only the daemon has ended, or its container. The mounts live, and others may use them.
            return ""
        hosts = boot.addresses or [private]
        if NO_ADDRESS in hosts:
            raise HostError(f"Ceph sees node {pnn} and other hosts at the same address")
        others = {*boot.other_addresses, *(() if boot.client_ids else hosts_in(self._ceph.addresses()))}
        if shared := others.intersection(hosts):
            raise HostError(f"Ceph sees node {pnn} and a running node at the same address, {min(shared)}")
        everyone = self._sessions()
        sessions = _from(everyone, hosts)
        if not (sessions or boot.addresses or boot.has_rebooted):
            raise HostError(f"node {pnn} has not told its address for Ceph, and {private} has no session")
        if boot.client_ids:
            sessions = [each for each in sessions if each.client_id in boot.client_ids]
        elif boot.silent_s is not None:
            earlier = opened_before(boot.silent_s, sessions, everyone, if_unknown=not boot.has_rebooted)
            # A host that is cut off serves until its lease ends, and may have opened the later ones, too.
            if earlier != sessions and (boot.has_rebooted or self._host_answers(private)):
                sessions = earlier
        if boot.has_rebooted and not sessions:
            return ""
        summary = f"sessions from {', '.join(hosts)} evicted: {len({each.client_id for each in sessions})}"
        eviction = self._evict_without_crash(sessions, boot.expires_s - _BEFORE_TIMEOUT_S)
        if eviction.has_restarted:
            summary += f"; {_RESTARTED}"
        if not eviction.is_closed:
            return f"{summary}; the MDS has not freed their locks yet, so NFSv4 clients may lose theirs"
        return summary

    def release_servers(self, pids: Collection[str]) -> str:
        """Evict the sessions of NFS-Ganeshas that had these pids on this host. Returns what was done.

        CephFS would keep their locks and capabilities for 300 s.
        """
        dead = [
            each
            for each in _from(self._sessions(), hosts_in(self._ceph.addresses()))
            if each.server_pid in pids and each.hostname == socket.gethostname()
        ]
        if not dead:
            return ""
        count = len({each.client_id for each in dead})
        summary = f"CephFS sessions of the NFS server that has ended are evicted: {count}"
        if self._evict_without_crash(dead, math.inf).has_restarted:
            summary += f"; {_RESTARTED}"
        return summary

    def faulty_versions(self) -> list[str]:
        """The versions of the MDSs in use that an eviction can crash. Raises HostError."""
        versions = {self._version(each.rank) for each in self._sessions()}
        return sorted(filter(mds_stats.crashes_on_eviction, versions))

    @property
    def _ceph(self) -> CephClient:
        with self._connect_lock:
            self._client = self._client or self._connect()
            return self._client

    def _ask_all_ranks(self, fs: str) -> None:
        client = self._probe_client = self._probe_client or self._connect_for_probes()
        dump = client.ask_monitors("fs dump")
        names = {each["id"]: each["mdsmap"]["fs_name"] for each in dump["filesystems"]}
        name = fs or names.get(dump["default_fscid"])
        if not (ranks := [each for each in ranks_in(dump) if each.fs == name]):
            raise HostError(f"Ceph has no file system {fs!r}")
        for rank in ranks:
            if rank.gid is None:
                raise CephError(f"rank {rank.number} has no active MDS", errno.EAGAIN)
            client.ask_mds(rank.gid, "version")

    def _host_answers(self, private: str) -> bool:
        """True if the node's host runs, and can be reached on the private network."""
        try:
            with suppress(ConnectionRefusedError):
                socket.create_connection((private, self._port), _ANSWER_TIMEOUT_S).close()
        except OSError:
            return False
        return True

    def _is_used(self, fs: str) -> bool:
        return fs in self._used or not self._used

    def _ranks(self) -> list[Rank]:
        return ranks_in(self._ceph.ask_monitors("fs dump"))

    def _sessions(self) -> list[Session]:
        """All sessions of the file systems in use. Raises HostError unless all can be found."""
        ranks = self._ranks()
        if not self._fs and (mounts := mounts_of(CEPHFS)) and mounts != self._mounts:
            self._find_used(ranks, mounts)
        if not (ranks := [rank for rank in ranks if self._is_used(rank.fs)]):
            raise HostError(f"Ceph has no file system{f' {min(self._used)!r}' if self._used else ''}")
        return [session for rank in ranks for session in self._list(rank)]

    def _find_used(self, ranks: Iterable[Rank], mounts: list[Mount]) -> None:
        """Find the file systems in which this host has sessions. One that is down stays what it was."""
        own, found, down = hosts_in(self._ceph.addresses()), set(), set()
        for rank in ranks:
            try:
                found |= {rank.fs for _ in _from(self._list(rank), own)}
            except HostError:
                down.add(rank.fs)
        if found:
            self._used = found | (self._used & down)
        self._mounts = mounts if found else []

    def _list(self, rank: Rank) -> list[Session]:
        asked_s = time.monotonic()
        return [
            Session(
                rank,
                each["id"],
                each["inst"].split()[-1],
                each.get("client_metadata", {}).get("hostname", ""),
                asked_s - each["uptime"],
                each["reconnecting"],
                _server_pid(each.get("client_metadata", {})),
                not {"mount_point", "kernel_version"}.isdisjoint(each.get("client_metadata", {})),
                str(each.get("client_metadata", {}).get("pid", "")),
            )
            for each in self._ask(rank, "session ls")
            if each["state"] != "closed"
        ]

    def _evict_without_crash(self, sessions: Collection[Session], until_s: float) -> Eviction:
        """Like `_evict`, also where an MDS would crash on a client's waiting stat (`mds_stats`).

        Such a client's turn comes when its stat has ended, which often takes the eviction of another client.
        A stat that waits for its own client never ends, so the MDS is restarted first. It is also restarted
        for a stat that still waits at `until_s`. Raises HostError if this attempt has not come that far.

        If the restart is forbidden, such a client is not evicted, because a crash would cost more.
        """
        is_closed, needs_restart = True, False
        for _ in attempts(_STAT_POLL_S, _STAT_WAIT_S):
            stats = self._dangerous_stats(sessions)
            old = {pair for pair in stats if pair[1].age_s >= rules.RESTART_MDS.delay_s}
            waiting = {stat.client_id for _rank, stat in stats}
            is_late = time.monotonic() >= until_s
            if is_late and not old:
                waiting = set()  # A host that runs may never be without a request.
            needs_restart = bool(is_late and old) or any(self._waits_only_for(waiting, *pair) for pair in old)
            if needs_restart and self._may_restart:
                is_closed &= self._evict_in_restart(sessions, {rank for rank, _stat in stats})
                return Eviction(is_closed, has_restarted=True)
            is_closed &= self._evict([each for each in sessions if each.client_id not in waiting])
            if not (sessions := [each for each in sessions if each.client_id in waiting]):
                return Eviction(is_closed)
        client = f"client {next(iter(sessions)).client_id}"
        if needs_restart:
            raise HostError(
                f"{client} has a request with which its eviction can crash the MDS, and {RESTART_MDS}=no "
                "forbids the restart that prevents that"
            )
        raise HostError(f"{client} has a request that waits for another client")

    def _dangerous_stats(self, sessions: Collection[Session]) -> list[tuple[Rank, mds_stats.Stat]]:
        """The stats of these sessions that wait at an MDS with the fault."""
        found = []
        for rank in {each.rank for each in sessions}:
            clients = {each.client_id for each in sessions if each.rank == rank}
            with suppress(HostError):  # Its tracking of requests may be turned off.
                if mds_stats.crashes_on_eviction(self._version(rank)):
                    stats = mds_stats.stats_in(self._ask(rank, "dump_ops_in_flight"))
                    found += [(rank, stat) for stat in stats if stat.client_id in clients]
        return found

    def _version(self, rank: Rank) -> str:
        if rank not in self._versions:
            self._versions[rank] = str(self._ask(rank, "version").get("version", ""))
        return self._versions[rank]

    def _waits_only_for(self, clients: set[int], rank: Rank, stat: mds_stats.Stat) -> bool:
        """A stat that has just stopped waiting for another client gets the time of a new one to end."""
        try:
            awaited = mds_stats.awaited_clients(stat, partial(self._ask, rank))
        except HostError:
            return False
        if awaited - clients:
            self._waited_for_other_s = time.monotonic()
            return False
        return bool(awaited) and time.monotonic() >= self._waited_for_other_s + rules.RESTART_MDS.delay_s

    def _evict_in_restart(self, sessions: Collection[Session], ranks: set[Rank]) -> bool:
        """Like `_evict`, but the MDSs of these ranks restart first, and so forget all requests.

        The old MDS must not see the blocklist entries. Its successor must, or it waits for these clients.
        """
        for rank in ranks:
            assert rank.gid is not None, "it has answered"
            _in_background(partial(self._ceph.order_mds, rank.gid, "respawn"))
        self._wait_for_ranks(ranks.isdisjoint, "has not restarted")
        with ThreadPoolExecutor(_PARALLEL_MAX) as pool:
            list(pool.map(self._blocklist, {each.address for each in sessions}))
        filesystems = {rank.fs for rank in ranks}
        self._wait_for_ranks(
            lambda now: all(rank.gid is not None for rank in now if rank.fs in filesystems),
            "is not back from its restart",
        )
        clients = {each.client_id for each in sessions}
        loaded = [each for each in self._sessions() if each.client_id in clients]
        return self._evict(self._wait_until_closed(loaded, _BLOCKLIST_WAIT_S))

    def _wait_for_ranks(self, is_ready: Callable[[list[Rank]], bool], problem: str) -> None:
        for _ in attempts(_POLL_S, _RESTART_WAIT_S):
            if is_ready(self._ranks()):
                return
        raise HostError(f"the MDS {problem} in {_RESTART_WAIT_S:g} s")

    def _evict(self, sessions: Collection[Session]) -> bool:
        """Returns False if an MDS has not closed them yet. Their writes are refused even so."""
        with ThreadPoolExecutor(_PARALLEL_MAX) as pool:
            list(pool.map(self._blocklist, {each.address for each in sessions}))
            remaining = self._wait_until_closed(sessions, _BLOCKLIST_WAIT_S)
            list(pool.map(self._close, remaining))
        return not self._wait_until_closed(remaining, _JOURNAL_WAIT_S)

    def _wait_until_closed(self, sessions: Collection[Session], timeout_s: float) -> Collection[Session]:
        """Returns the sessions that are left."""
        for _ in attempts(_POLL_S, timeout_s):
            ranks = {each.rank for each in sessions}
            listed = {(rank, each.client_id) for rank in ranks for each in self._list(rank)}
            sessions = [each for each in sessions if (each.rank, each.client_id) in listed]
            if not sessions:
                break
        return sessions

    def _blocklist(self, address: str) -> None:
        self._ceph.ask_monitors("osd blocklist", blocklistop="add", addr=address, expire=_BLOCKLIST_S)

    def _close(self, session: Session) -> None:
        self._ask(session.rank, "session evict", filters=[f"id={session.client_id}"])
        # The MDS has replaced the entry by one for an hour. The failover need not wait for the repair.
        _in_background(partial(self._blocklist, session.address))

    def _ask(self, rank: Rank, prefix: str, **arguments: object) -> Any:
        """Send a command to the MDS of a rank, and wait for as long as the monitors think it alive."""
        if rank.gid is not None:
            answer = _in_background(partial(self._ceph.ask_mds, rank.gid, prefix, **arguments))
            while not wait([answer], _MDS_WATCH_S).done and rank in self._ranks():
                pass
            # libcephfs ends a command with ENOENT when it learns that the MDS is gone.
            if answer.done() and (answer.exception() is None or rank in self._ranks()):
                return answer.result()
        raise HostError(f"rank {rank.number} of file system {rank.fs!r} has no active MDS")


def opened_before(
    time_s: float, sessions: Sequence[Session], everyone: Iterable[Session], *, if_unknown: bool
) -> list[Session]:
    """Those of `sessions` whose client began before this time. `everyone` has the sessions of all hosts.

    An MDS that takes over a rank counts the age of its sessions from zero. So they tell nothing unless one of
    them is older than `time_s`, and have the verdict `if_unknown`.
    """
    settled = {each.rank for each in everyone if each.opened_s <= time_s}
    clients = {
        each.client_id
        for each in sessions
        if each.opened_s <= time_s or (if_unknown and (each.is_reconnecting or each.rank not in settled))
    }
    return [each for each in sessions if each.client_id in clients]


def is_any_blocked(addresses: Iterable[str], blocklist: Iterable[str]) -> bool:
    """True if the blocklist has one of these clients. The nonce tells it from earlier ones of its host."""
    blocked = {_ADDRESS_TYPE.sub("", each) for each in blocklist}
    return any(_ADDRESS_TYPE.sub("", each) in blocked for each in addresses)


def hosts_in(text: str) -> list[str]:
    """The IP addresses in one or several of Ceph's entity addresses."""
    return sorted({four or six for four, six in _HOST.findall(text)})


def ranks_in(dump: Any) -> list[Rank]:
    """The ranks of all file systems in the answer to `fs dump`."""
    ranks = []
    for mdsmap in _maps(dump):
        # Without a standby, a dead MDS keeps its state, and is only marked as laggy.
        ready = {
            mds["rank"]: mds["gid"]
            for mds in mdsmap["info"].values()
            if mds["state"] in _HAS_SESSIONS and "laggy_since" not in mds
        }
        ranks += [Rank(mdsmap["fs_name"], number, ready.get(number)) for number in mdsmap["in"]]
    return ranks


def _is_blocked(blocklist: Iterable[str], address: str) -> bool:
    return is_any_blocked([address], blocklist)


def _server_pid(metadata: Mapping[str, Any]) -> str:
    return str(metadata.get("pid", "")) if str(metadata.get("uuid", "")).startswith("ganesha-") else ""


def _maps(dump: Any) -> list[Any]:
    return [each["mdsmap"] for each in dump["filesystems"]]


def _from(sessions: Iterable[Session], hosts: Collection[str]) -> list[Session]:
    return [each for each in sessions if any(host in hosts for host in hosts_in(each.address))]


def _in_background(call: Callable[[], Any]) -> Future[Any]:
    pool = ThreadPoolExecutor(1)
    try:
        return pool.submit(call)
    finally:
        pool.shutdown(wait=False)

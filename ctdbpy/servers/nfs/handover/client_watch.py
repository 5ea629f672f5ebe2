# SPDX-License-Identifier: GPL-3.0-or-later
"""Lists the clients of this node's server, and notices new ones within milliseconds.

rpc.statd has a file for each client with NFSv3 locks, and NFS-Ganesha a directory for each NFSv4 client.
Watching these needs no configuration of rpc.statd, and none of its privileges. If rpc.statd also runs
`statd-callout`, a client gets its lock only after it was recorded: the callout waits for a file with the
client's name.
"""

from __future__ import annotations

import ipaddress
import os
import select
import shutil
import socket
import threading
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from ctdbpy.host.files.inotify import Inotify
from ctdbpy.servers.nfs.servers.base import NfsServer


class ClientWatch:
    """Its methods may be called by several threads. run_dir: where `statd-callout` looks."""

    def __init__(self, run_dir: Path) -> None:
        self._inotify = Inotify()
        self._poll = select.poll()
        self._poll.register(self._inotify, select.POLLIN)
        self._lock = threading.Lock()
        #: The lock manager's names for the client in each file of rpc.statd, and the address of each name.
        self._files: dict[str, frozenset[str]] = {}
        self._hosts: dict[str, str] = {}
        #: Files that have changed since the last listing.
        self._touched: set[str] = set()
        self._markers: set[str] = set()
        self._recorded: Collection[str] = ()
        self._directory = run_dir / "nfs-clients"
        shutil.rmtree(self._directory, ignore_errors=True)
        self._directory.mkdir(parents=True)
        (run_dir / "nfs-clients.pid").write_text(f"{os.getpid()}\n", encoding="ascii")
        #: Why a client cannot be recorded, or "".
        self.problem = ""

    def wait(self) -> None:
        """Wait until there may be a client that is not recorded."""
        while True:
            self._poll.poll()
            # rpc.statd first writes each file under a name that ends with ".new".
            names = {each.name for each in self._inotify.events() if not each.name.endswith(".new")}
            with self._lock:
                self._touched |= names
                if any(not self._files.get(name, {""}) <= self._markers for name in names):
                    return

    def v3_hosts(self, server: NfsServer) -> frozenset[str]:
        """The hosts that rpc.statd monitors, or has monitored since the last call."""
        directory, files = server.statd_directory() / "sm", set()
        for each in (directory, *server.v4_recovery_dirs()):
            self._inotify.watch(each)
        with self._lock:
            touched, self._touched = self._touched, set()
        with suppress(FileNotFoundError):
            files = {name for name in os.listdir(directory) if not name.endswith(".new")}
        changed = (file for file in files if file in touched or file not in self._files)
        known = self._files | {file: names for file in changed if (names := server.monitored_clients(file))}
        listed = {name for file in files | touched for name in known.get(file, ())}
        hosts, problem = dict(self._hosts), ""
        for name in listed - hosts.keys():
            try:
                hosts[name] = resolve(name)
            except (OSError, UnicodeError) as error:
                problem = f"cannot find the address of the NFSv3 client {name!r}: {error}"
        with self._lock:
            # A name is resolved again when its client comes back.
            self._hosts = {
                name: host for name, host in hosts.items() if name in listed or host in self._recorded
            }
            self._files = {file: names for file, names in known.items() if names & self._hosts.keys()}
            self.problem = problem
            self._write_markers()
        return frozenset(host for name, host in hosts.items() if name in listed)

    def names_of(self, hosts: Collection[str]) -> list[str]:
        """What the lock manager calls these hosts."""
        with self._lock:
            known = [each for each in self._hosts.items() if each[1] in hosts]
        return sorted({name for name, _ in known} | (set(hosts) - {host for _, host in known}))

    def acknowledge(self, hosts: Collection[str]) -> None:
        """Let `statd-callout` pass exactly these hosts."""
        with self._lock:
            self._recorded = hosts
            self._write_markers()

    def _write_markers(self) -> None:
        wanted = {name for name, host in self._hosts.items() if host in self._recorded}
        with suppress(OSError):  # The callout has a timeout.
            for name in wanted - self._markers:
                (self._directory / name).touch()
            for name in self._markers - wanted:
                (self._directory / name).unlink(missing_ok=True)
        self._markers = wanted


def resolve(name: str) -> str:
    """The address of a client that rpc.statd calls by `name`. Raises OSError."""
    # One socket type is enough. Without it each address is listed three times.
    found = ipaddress.ip_address(socket.getaddrinfo(name, None, type=socket.SOCK_DGRAM)[0][4][0])
    return str(getattr(found, "ipv4_mapped", None) or found)

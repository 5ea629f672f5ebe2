# SPDX-License-Identifier: GPL-3.0-or-later
"""Which of this node's smbd processes have an open file, and so cannot be sent to another node.

Open folders and persistent handles do not count. In doubt a process is busy: that costs a wait, while the
opposite error costs a lock.

The answer comes from /proc, without a call into the cluster file system. smbstatus reads the records of all
nodes, so it runs only for what the kernel does not know: persistent handles, and shares without a mount.

Source: proc_pid_fd(5), open(2).
"""

from __future__ import annotations

import os
import posixpath
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from functools import cached_property
from typing import Final

from ctdbpy.servers.facts.locations import is_within
from ctdbpy.servers.smb.clients import holders
from ctdbpy.servers.smb.clients.smbstatus import SmbOpen
from ctdbpy.servers.smb.smb_conf import CONTINUOUS, PERSISTENT, SambaConfiguration

#: Never a client's file, also in a share of / or /var.
_SAMBAS_OWN: Final = re.compile(r"/memfd:|/(dev/(?!shm/)|proc/|sys/|(run|var/(log|lib|cache))/(samba|ctdb)/)")
#: What libraries keep open in smbd, such as the caches of NSS and Kerberos. A share may contain it, too.
_SYSTEM: Final = re.compile(r"/(dev|etc|run|usr|var/(log|cache|tmp|lib/(sss|extrausers|misc)))/")
_DATABASE_OR_LOG: Final = re.compile(r".*(\.tdb(\.\d+)?|/log\.[^/]*|\.log)(\.old)?$")
_DIRECTORY_PARAMETERS: Final = ("lock directory", "state directory", "cache directory", "private dir")
#: READ_EA and READ_CONTROL. Clients ask for them to read a file, but not to list or watch a folder.
_FILE_ACCESS: Final = 0x20008
#: smbstatus can miss a record that migrates during its traverse.
_READS_WITHOUT_MOUNT: Final = 2


def smbd_pids(program: str = "smbd") -> list[int]:
    """The processes of a program, without those of containers that have their own network."""
    own_network = os.readlink("/proc/self/ns/net")
    pids = []
    for name in filter(str.isdigit, os.listdir("/proc")):
        # It may have exited, or belong to another user namespace.
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            with open(f"/proc/{name}/comm", "rb") as file:
                is_program = file.read().startswith(program.encode())
            if is_program and os.readlink(f"/proc/{name}/ns/net") == own_network:
                pids.append(int(name))
    return pids


class OpenFiles:
    """One snapshot. Its methods raise OSError and ServiceError.

    database_directories: those of the daemon. read_handles: asks smbstatus for this node's handles.
    """

    def __init__(
        self,
        pids: Collection[int],
        configuration: SambaConfiguration,
        database_directories: Iterable[str],
        read_handles: Callable[[], list[SmbOpen]],
    ) -> None:
        self._pids = pids
        self._configuration = configuration
        self._read_handles = read_handles
        self._shares = tuple(each.directory.rstrip("/") + "/" for each in configuration.shares())
        self._own_directories = {*database_directories, *_directories_of(configuration)}
        self._is_clients_by_path: dict[str, bool] = {}

    def busy_pids(self) -> set[int]:
        """The processes that have an open file."""
        unexplained = Counter({(pid, name): count for pid, name, count in self._descriptors})
        if unexplained and self._has_persistent_handles():
            unexplained -= Counter(_key(each) for each in self._handles if each.is_persistent)
        busy = {pid for pid, _name in unexplained}
        if self._unmounted:
            handles = list(self._handles)
            for _ in range(1, _READS_WITHOUT_MOUNT):
                handles += self._read_handles()
            busy |= {each.pid for each in handles if self._is_unmounted_file(each)}
        return busy

    def handles(self) -> list[SmbOpen]:
        """The handles that make these processes busy, as far as smbstatus lists them."""
        if not self._descriptors and not self._unmounted:
            return []
        files = {(pid, name) for pid, name, _count in self._descriptors}
        return [
            each
            for each in self._handles
            if (_key(each) in files and not each.is_persistent) or self._is_unmounted_file(each)
        ]

    # -- what Samba knows -----------------------------------------------------------------------------

    @cached_property
    def _handles(self) -> list[SmbOpen]:
        return self._read_handles()

    def _has_persistent_handles(self) -> bool:
        configuration = self._configuration
        if configuration.value("global", PERSISTENT) != "yes":
            return False
        return any(configuration.value(name, CONTINUOUS) == "yes" for name in configuration.sections)

    @cached_property
    def _unmounted(self) -> set[str]:
        """The directories of the shares that smbd reaches without a mount."""
        return {each.path for each in self._configuration.direct_shares().values()}

    def _is_unmounted_file(self, handle: SmbOpen) -> bool:
        if handle.is_persistent or handle.name == ".":
            return False
        if not any(is_within(handle.share_path, each) for each in self._unmounted):
            return False
        # smbstatus does not tell folders from files. A file that is taken for a folder here loses nothing.
        return bool(handle.access_mask & _FILE_ACCESS or holders.held_by(handle))

    # -- what the kernel knows ------------------------------------------------------------------------

    @cached_property
    def _descriptors(self) -> list[tuple[int, str, int]]:
        """For each process and file name: how often it is open."""
        return [
            (pid, name, count) for pid in self._pids for name, count in Counter(self._names_of(pid)).items()
        ]

    def _names_of(self, pid: int) -> Iterator[str]:
        try:
            numbers = os.listdir(f"/proc/{pid}/fd")
        except (FileNotFoundError, ProcessLookupError):
            return
        for number in numbers:
            link = f"/proc/{pid}/fd/{number}"
            with suppress(FileNotFoundError, ProcessLookupError):  # It is closed.
                path = os.readlink(link).removesuffix(" (deleted)")
                if path not in self._is_clients_by_path:
                    self._is_clients_by_path[path] = self._may_be_clients(path)
                if self._is_clients_by_path[path] and not _is_folder(link):
                    yield posixpath.basename(path)

    def _may_be_clients(self, path: str) -> bool:
        """A file outside all shares counts, too: links, variables and [homes] lead there."""
        if not path.startswith("/") or _SAMBAS_OWN.match(path):
            return False
        if path.startswith(self._shares):
            return not (_DATABASE_OR_LOG.match(path) and posixpath.dirname(path) in self._own_directories)
        if _SYSTEM.match(path) or posixpath.dirname(path) in self._own_directories:
            return False
        return not (_DATABASE_OR_LOG.match(path) and posixpath.dirname(path) in self._real_directories)

    @cached_property
    def _real_directories(self) -> set[str]:
        """This is resolved late, because one of these directories may be on the cluster file system."""
        return {os.path.realpath(each) for each in self._own_directories}


def _directories_of(configuration: SambaConfiguration) -> set[str]:
    """Where Samba keeps its databases and logs."""
    directories = {configuration.text("global", name) for name in _DIRECTORY_PARAMETERS}
    directories.add(posixpath.dirname(configuration.text("global", "log file")))
    for name in configuration.sections:
        directories.add(posixpath.dirname(configuration.parametric(name, "xattr_tdb:file")))
    return {posixpath.normpath(each) for each in directories if each.startswith("/")}


def _is_folder(link: str) -> bool:
    """Unlike stat, this does not ask the file system, which may hang."""
    try:
        os.close(os.open(link, os.O_PATH | os.O_DIRECTORY))
    except FileNotFoundError:
        raise
    except OSError:
        return False
    return True


def _key(handle: SmbOpen) -> tuple[int, str]:
    return handle.pid, posixpath.basename(handle.file_name)

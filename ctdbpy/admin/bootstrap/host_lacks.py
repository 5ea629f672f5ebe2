# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds what this host lacks of its `HostNeeds`. It changes nothing."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterator
from ctypes.util import find_library
from itertools import islice
from pathlib import Path
from typing import Final

import ctdbpy
from ctdbpy.admin.bootstrap.host_needs import HostNeeds
from ctdbpy.config.schema import mounts
from ctdbpy.config.schema.storage import CEPHFS, driver_of
from ctdbpy.errors import ProgramError
from ctdbpy.nas.entries import NFS, SAMBA, WINBIND, Account, decode_changes, select
from ctdbpy.nas.hosts import account_files
from ctdbpy.nas.hosts.scripts import missing_package
from ctdbpy.programs import run_program
from ctdbpy.runtime import service_control
from ctdbpy.servers.nfs.servers import ganesha
from ctdbpy.servers.nfs.servers.selection import GANESHA, KERNEL
from ctdbpy.servers.smb import installation
from ctdbpy.system.host import UNITS

_LISTED_MAX: Final = 10
#: Longer than Ceph's own timeouts.
_CEPH_TIMEOUT_S: Final = 60.0
_CEPH_KEYS: Final = "ctdbpy.daemon.helpers.storage_drivers.ceph_keys"
#: By NFS server: its program, its package, and its unit.
_NFS_SERVERS: Final = {
    GANESHA: ("ganesha.nfsd", "nfs-ganesha", "nfs-ganesha"),
    KERNEL: ("exportfs", "nfs-kernel-server", "nfs-server"),
}
#: The units through which a script starts its server.
_SERVER_UNITS: Final = {SAMBA: ("smbd", "smb"), WINBIND: ("winbind",)}


def find_lacks(needs: HostNeeds) -> Iterator[str]:
    """Each text says what to do on this host. Raises CtdbpyError."""
    if packages := sorted(set(_missing_packages(needs))):
        yield f"install {', '.join(packages)} there"
    if needs.modules and shutil.which("smbd") and (missing := installation.missing_modules(needs.modules)):
        yield f"install Samba's VFS modules there: {', '.join(missing)}"
    if needs.nfs_server == GANESHA and not needs.is_nfs_server_chosen and shutil.which("exportfs"):
        yield (
            "it would run the kernel's NFS server in place of NFS-Ganesha: remove nfs-kernel-server there, "
            "or set CTDB_NFS_SERVER to 'ganesha'"
        )
    if masked := list(filter(service_control.is_masked, _units(needs))):
        yield f"run 'systemctl unmask {' '.join(masked)}' there"
    yield from islice(_missing_files(needs), _LISTED_MAX)
    yield from _missing_mounts(needs)
    yield from _failing_keys(needs)
    yield from islice(_account_obstacles(needs), _LISTED_MAX)


def _missing_packages(needs: HostNeeds) -> Iterator[str]:
    for script in needs.scripts:
        if script == NFS and needs.nfs_server in _NFS_SERVERS:
            program, package, _unit = _NFS_SERVERS[needs.nfs_server]
            if not shutil.which(program):
                yield package
        elif package := missing_package(script):
            yield package
    for fsal in set(needs.fsals) - ganesha.installed_fsals().keys():
        yield ganesha.package_of(fsal)
    if needs.has_nss_winbind and not find_library("nss_winbind"):
        yield "libnss-winbind"


def _units(needs: HostNeeds) -> Iterator[str]:
    yield from UNITS
    for script in needs.scripts:
        yield from _SERVER_UNITS.get(script, ())
    if needs.nfs_server in _NFS_SERVERS:
        _program, _package, unit = _NFS_SERVERS[needs.nfs_server]
        yield unit


def _missing_files(needs: HostNeeds) -> Iterator[str]:
    for path in needs.files:
        if not os.path.exists(path):
            yield f"put '{path}' there, which a share or a target needs"


def _missing_mounts(needs: HostNeeds) -> Iterator[str]:
    """Name one directory for each of the host's own file systems."""
    first_on_mount: dict[str, str] = {}
    table = mounts.read_mounts()
    for path in needs.shared_directories:
        mount = mounts.containing_mount(path, table)
        if mount is not None and mount.is_local:
            mount = mounts.mount_of(path)  # It may lead through a link.
        if mount is not None and mount.is_local:
            first_on_mount.setdefault(mount.mount_point, path)
    for path in first_on_mount.values():
        yield f"its {path!r} is on its own disk: mount the cluster file system"


def _failing_keys(needs: HostNeeds) -> Iterator[str]:
    repair = "check /etc/ceph there: it needs ceph.conf and that user's keyring"
    setting = needs.storage_driver
    if setting and driver_of(setting) == CEPHFS and (error := _try_ceph("driver", setting)):
        yield f"the storage driver fails: {error}; {repair}"
    for user, config_file in needs.ceph_users:
        if error := _try_ceph("user", user, config_file):
            yield f"a file server would fail: {error}; {repair}"


def _try_ceph(*arguments: str) -> str:
    """In a process of its own, because Ceph's libraries can hang."""
    environ = {"PYTHONPATH": str(Path(ctdbpy.__path__[0]).parent)}
    argv = [sys.executable, "-S", "-P", "-m", _CEPH_KEYS, *arguments]
    try:
        return run_program(argv, timeout_s=_CEPH_TIMEOUT_S, check=True, environ=environ).output.strip()
    except ProgramError as error:
        return error.reason


def _account_obstacles(needs: HostNeeds) -> Iterator[str]:
    if accounts := select(Account, decode_changes(needs.accounts)).values():
        for account, why in account_files.find_obstacles(accounts):
            yield f"it cannot get {account} with the id {account.id}: {why}; change or remove that"

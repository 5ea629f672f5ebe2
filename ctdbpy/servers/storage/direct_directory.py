# SPDX-License-Identifier: GPL-3.0-or-later
"""What `shared_directory` does, for a directory that smbd reaches without a mount.

Functions raise ServiceError.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from ctdbpy.errors import ServiceError
from ctdbpy.servers.facts.directories import DirectoryView
from ctdbpy.servers.facts.locations import DirectLocation
from ctdbpy.servers.storage import quotas, shared_directory
from ctdbpy.servers.storage.cephfs_sessions import Sessions
from ctdbpy.servers.storage.shared_directory import MARKER_PREFIX, OpenDirectory


@contextmanager
def translating_errors(location: DirectLocation, verb: str = "use") -> Iterator[None]:
    """An OSError of the block becomes a ServiceError."""
    try:
        yield
    except OSError as error:
        reasons = {
            errno.ELOOP: "it leads through a symbolic link",
            **dict.fromkeys(
                (errno.EACCES, errno.EPERM), f"'client.{location.user}' lacks the right; see 'ceph auth caps'"
            ),
        }
        reason = reasons.get(error.errno or 0, error.strerror)
        raise ServiceError(f"cannot {verb} '{location}': {reason}") from None


@contextmanager
def opened(sessions: Sessions, location: DirectLocation, *, creates: bool = True) -> Iterator[OpenDirectory]:
    with (
        translating_errors(location, "create" if creates else "use"),
        sessions.of(location).opened(location.path, creates=creates) as directory,
    ):
        yield directory


def require_protected(config_file: str) -> None:
    """Root reads Ceph's configuration, and that can name libraries to load. So only root may change it."""
    try:
        status = os.stat(config_file)
    except OSError as error:
        raise ServiceError(f"cannot read {config_file!r}: {error.strerror}") from None
    if not os.path.isabs(config_file) or status.st_uid != 0 or status.st_mode & 0o022:
        raise ServiceError(
            f"cannot use {config_file!r}: give the full path of a file that only root can change"
        )


def mark(sessions: Sessions, location: DirectLocation, token: int, markers: ExitStack) -> None:
    """Create the marker, which `markers` deletes, unless the Ceph user may only read."""
    session = sessions.of(location)
    with translating_errors(location), suppress(FileExistsError, PermissionError):
        marker = _marker(session.nearest_existing(location.path), token)
        file = session.call("open", marker, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600)
        markers.callback(session.call, "unlink", marker)
        session.call("close", file)


def view(
    sessions: Sessions,
    location: DirectLocation,
    token: int,
    owner: str,
    group: str,
    default_group: str,
    *,
    is_strict: bool,
) -> DirectoryView:
    """See `shared_directory.view`."""
    session, has_marker = sessions.of(location), False
    with translating_errors(location), session.opened(at := session.nearest_existing(location.path)) as found:
        exists = at == location.path
        ids = shared_directory.resolve_owners(
            location.path, found if exists else None, owner, group, default_group, is_strict=is_strict
        )
        with suppress(FileNotFoundError):
            has_marker = bool(session.status(_marker(at, token)))
        return DirectoryView(
            exists=exists,
            has_marker=has_marker,
            is_local=False,
            is_fuse=False,
            inode=found.status().st_ino,
            device=0,
            fsname="",
            fsid=0,
            ids=ids,
        )


def store_quota(sessions: Sessions, location: DirectLocation, limit_bytes: int) -> None:
    """0 removes it."""
    with opened(sessions, location, creates=False) as directory:
        _set_quota(directory, location, limit_bytes)


def require_quotas(sessions: Sessions, location: DirectLocation, token: str) -> None:
    """Try a quota on a scratch directory."""
    session = sessions.of(location)
    with translating_errors(location), ExitStack() as cleanup:
        scratch = os.path.join(session.nearest_existing(location.path), MARKER_PREFIX + token)
        session.call("mkdir", scratch, 0o700)
        cleanup.callback(session.call, "rmdir", scratch)
        with session.opened(scratch) as directory:
            _set_quota(directory, location, 1 << 30)


def _set_quota(directory: OpenDirectory, location: DirectLocation, limit_bytes: int) -> None:
    try:
        directory.set_attribute(quotas.MAX_BYTES, str(limit_bytes).encode())
    except PermissionError:
        raise ServiceError(
            f"cannot set the quota: 'client.{location.user}' needs the rights 'rwp'; see 'ceph auth caps'"
        ) from None


def _marker(directory: str, token: int) -> str:
    return os.path.join(directory, f"{MARKER_PREFIX}{token:x}")

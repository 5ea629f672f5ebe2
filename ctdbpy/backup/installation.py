# SPDX-License-Identifier: GPL-3.0-or-later
"""Restores a host as a node: installs its files and databases before the daemon starts for the first time.

It refuses if a daemon runs on the host. Files that it replaces are kept in a separate directory.
"""

from __future__ import annotations

import grp
import os
import pwd
import shutil
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO, Final

from ctdbpy.backup.archive import ArchiveReader, unpack
from ctdbpy.backup.collection import HostFile
from ctdbpy.backup.creation import to_host_file
from ctdbpy.backup.manifest import DatabaseEntry, Manifest
from ctdbpy.backup.subject import RESTORED
from ctdbpy.client import backups
from ctdbpy.client.connection import Connection, NoDaemon
from ctdbpy.config.configuration import host_problems, host_warnings, load
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.mounts import mount_of
from ctdbpy.errors import ClientError, ConfigError
from ctdbpy.host.files.atomic import rename_durably, replace_file
from ctdbpy.runtime import script_setup
from ctdbpy.runtime.node import Node
from ctdbpy.store.databases import HASH_SIZE, DatabaseKind, file_name, open_flags
from ctdbpy.store.tdb import NOSYNC, Tdb
from ctdbpy.wire import maintenance
from ctdbpy.wire.constants import DbFlag

#: Files that take effect just by existing. Those that are not in the backup are moved away.
_AUTO_LOADED: Final = (
    *("ctdb.conf", "nodes", "public_addresses", "home_nodes", "ctdb.tunables", "tunables.d/*"),
    *("script.options", "events/*/*", "nfs-checks.d/*", "rc.local", "rc.local.d/*", "static-routes"),
    *("iscsi.yaml", "ctdbpy.conf"),
)
_PRIVATE_MODE: Final = 0o700
_SCRATCH: Final = ".restore-"
#: Older scratch directories are abandoned: no restore takes this long.
_SCRATCH_S: Final = 24 * 3600


def find_restore_obstacle(paths: Paths, persistent: str, *, overwrite: bool, root: Path = Path("/")) -> str:
    """Why this host cannot be restored as a node with its databases in `persistent`, "" if it can."""
    try:
        with Connection(paths.socket, timeout_s=5.0) as connection:
            return (
                f"its daemon runs as node {connection.pnn} of a cluster; to replace that cluster, first stop "
                "ctdbpyd on all its nodes"
            )
    except NoDaemon:
        pass
    except ClientError as error:
        return f"a daemon runs but does not answer: {error}"
    found = [] if overwrite else list(_old_databases(paths, persistent, root))
    if found:
        return f"it has databases already, such as '{found[0]}'; --overwrite moves them aside and continues"
    return ""


@dataclass(frozen=True, slots=True)
class InstallResult:
    """The result. kept: directory of the replaced files, "" if there are none. to_do: what is left to do."""

    kept: str
    to_do: tuple[str, ...]


def install(file: IO[bytes], paths: Paths, *, overwrite: bool, root: Path = Path("/")) -> InstallResult:
    """Restore this host as the node in the archive.

    root: Directory in which the host's `/` is. Nothing else is changed before all databases are written and
    synced. Raises ClientError, OSError.
    """
    archive = ArchiveReader(file)
    manifest = archive.manifest
    node = manifest.nodes[0]

    def check_restorable() -> None:
        if problem := find_restore_obstacle(paths, node.persistent, overwrite=overwrite, root=root):
            raise ClientError(f"cannot make this host a node, nothing was changed: {problem}")

    check_restorable()
    var = _under_root(root, str(paths.var))
    with scratch_directory(var) as scratch:
        contents = unpack(archive, scratch)
        temporaries = [
            (file_name(each.name, node.number), _make_database(each, contents, scratch))
            for each in manifest.databases
            # A drain from the time of the backup is over.
            if each.flags & DbFlag.PERSISTENT and each.name != maintenance.DATABASE
        ]
        check_restorable()  # Check again: unpacking takes a while.
        change = _HostChanges(root, var / time.strftime("before-restore-%Y%m%dT%H%M%SZ", time.gmtime()))
        for old in _old_state(paths, node.persistent, root):
            change.move_aside(old)
        # Files last: if the host loses power before, it must not start as a node without databases.
        persistent = _under_root(root, node.persistent)
        persistent.mkdir(mode=_PRIVATE_MODE, parents=True, exist_ok=True)
        for name, temporary in temporaries:
            _move(temporary, persistent / name)
        _write_files(manifest, contents, paths, change)
    if root == Path("/"):
        host = replace(Node.from_environment(os.environ), base=paths.etc)
        RESTORED.set(host)
        script_setup.disable_all_units(host)
    return InstallResult(
        str(change.aside) if change.aside.exists() else "",
        (*change.notes, *(_problems(paths) if root == Path("/") else ())),
    )


@contextmanager
def scratch_directory(var: Path) -> Iterator[Path]:
    """A temporary directory for unpacked files and secrets. Also removes those of killed processes."""
    var.mkdir(mode=_PRIVATE_MODE, parents=True, exist_ok=True)
    for old in var.glob(f"{_SCRATCH}*"):
        if time.time() - old.stat().st_mtime > _SCRATCH_S:
            shutil.rmtree(old, ignore_errors=True)
    with tempfile.TemporaryDirectory(dir=var, prefix=_SCRATCH) as name:
        yield Path(name)


def _old_databases(paths: Paths, persistent: str, root: Path) -> Iterator[Path]:
    for directory in {Path(persistent), paths.persistent, *_configured_persistent_dir(paths, root)}:
        yield from sorted(_under_root(root, str(directory)).glob("*.tdb.*"))


def _old_state(paths: Paths, persistent: str, root: Path) -> Iterator[Path]:
    """Databases, their histories, and the quorum configuration: a new cluster has to create its own."""
    yield from _old_databases(paths, persistent, root)
    yield from sorted(_under_root(root, persistent).glob(".history.*"))
    yield from (each for each in _under_root(root, str(paths.state)).glob("*") if each.is_file())


def _configured_persistent_dir(paths: Paths, root: Path) -> Iterator[Path]:
    if root == Path("/"):
        with suppress(ConfigError):
            yield load(paths).paths.persistent


# -- databases --------------------------------------------------------------------------------------


def _make_database(database: DatabaseEntry, contents: dict[str, Path], scratch: Path) -> Path:
    """Write a database file, as the daemon would create it, with the records of a backup."""
    backup = backups.read_backup(str(contents[database.member.name]))
    temporary = scratch / f"{database.name}.new"
    flags = open_flags(DatabaseKind.PERSISTENT, mutexes=False) | NOSYNC
    count = 0
    with Tdb.open(temporary, hash_size=HASH_SIZE, flags=flags) as tdb:
        for buffer in backups.read_buffers(backup):
            for record in buffer.records:
                tdb.store(record.key, record.data)
                count += 1
    if count != backup.records:
        raise ClientError(
            f"cannot restore '{database.name}': its backup has {count} of {backup.records} records"
        )
    contents[database.member.name].unlink()
    return temporary


def _move(temporary: Path, target: Path) -> None:
    """Move a finished file to its place, also across file systems."""
    if temporary.stat().st_dev != target.parent.stat().st_dev:
        local_copy = target.with_name(f".{target.name}.new")
        shutil.copyfile(temporary, local_copy)
        local_copy.chmod(0o600)
        temporary = local_copy
    rename_durably(temporary, target)


# -- files ------------------------------------------------------------------------------------------


@dataclass(slots=True)
class _HostChanges:
    """Changes to the host's files. aside: directory for replaced files, created when it is needed."""

    root: Path
    aside: Path
    notes: list[str] = field(default_factory=list)

    def move_aside(self, disk_path: Path) -> None:
        """Move a file or a link to `aside`."""
        shutil.move(disk_path, self._aside_path(disk_path))

    def copy_aside(self, disk_path: Path) -> None:
        """Copy a file or a link to `aside`. The original stays until it is replaced."""
        kept = self._aside_path(disk_path)
        shutil.copy2(disk_path, kept, follow_symlinks=False)
        status = disk_path.lstat()
        os.chown(kept, status.st_uid, status.st_gid, follow_symlinks=False)

    def _aside_path(self, disk_path: Path) -> Path:
        self.aside.mkdir(mode=_PRIVATE_MODE, exist_ok=True)
        kept = self.aside / disk_path.relative_to(self.root)
        kept.parent.mkdir(parents=True, exist_ok=True)
        return kept


def write_files(files: Iterable[HostFile], aside: Path) -> None:
    """Write files and links. What they replace is kept below `aside`. Raises OSError."""
    aside.parent.mkdir(parents=True, exist_ok=True)
    change = _HostChanges(Path("/"), aside)
    for each in sorted(files, key=lambda each: bool(each.target)):
        _write_file(each, change)


def _write_files(manifest: Manifest, contents: dict[str, Path], paths: Paths, change: _HostChanges) -> None:
    files = [
        to_host_file(each, contents[each.member.name].read_bytes() if each.member else b"")
        for each in manifest.files
        # The key is the cluster's identity. With it, a copy would take the vote of the original.
        if each.path != str(paths.arbiter_key)
    ]
    wanted = {each.path for each in files}
    for disk_path in _auto_loaded_files(paths, change.root):
        if f"/{disk_path.relative_to(change.root)}" not in wanted:
            change.move_aside(disk_path)
    unmounted: dict[str, list[str]] = {}
    # Links last, so that no file is written through a link of the backup.
    for each in sorted(files, key=lambda each: bool(each.target)):
        if each.mount and not _is_mounted(each):
            unmounted.setdefault(each.mount, []).append(each.path)
        else:
            _write_file(each, change)
    for mount, names in unmounted.items():
        change.notes.append(
            f"'{mount}' is not mounted, so {', '.join(names)} was not restored: mount it, then copy that "
            "from the backup"
        )


def _auto_loaded_files(paths: Paths, root: Path) -> Iterator[Path]:
    etc = _under_root(root, str(paths.etc))
    for pattern in _AUTO_LOADED:
        yield from (each for each in sorted(etc.glob(pattern)) if each.is_symlink() or each.is_file())
    for path in (paths.cluster, paths.own_node, paths.arbiter_key):
        if os.path.lexists(disk_path := _under_root(root, str(path))):
            yield disk_path


def _write_file(file: HostFile, change: _HostChanges) -> None:
    disk_path = _under_root(change.root, file.path)
    is_private = file.is_secret and not file.path.startswith("/etc/")
    disk_path.parent.mkdir(mode=_PRIVATE_MODE if is_private else 0o755, parents=True, exist_ok=True)
    if _is_same(file, disk_path):
        return
    if disk_path.is_dir() and not disk_path.is_symlink():
        change.notes.append(f"'{file.path}' is not restored: there is a directory of this name")
        return
    if os.path.lexists(disk_path):
        change.copy_aside(disk_path)
    if file.target:
        temporary = disk_path.with_name(f".{disk_path.name}.new")
        temporary.unlink(missing_ok=True)
        temporary.symlink_to(file.target)
        temporary.replace(disk_path)
        if not disk_path.exists() and change.root == Path("/"):
            change.notes.append(f"'{file.path}' is a link to '{file.target}', which does not exist")
        return
    owner = _resolve_id(file.owner, lambda name: pwd.getpwnam(name).pw_uid)
    group = _resolve_id(file.group, lambda name: grp.getgrnam(name).gr_gid)
    if owner is None or group is None:
        change.notes.append(
            f"'{file.path}' belongs to root: there is no '{file.owner}:{file.group}' on this host"
        )
    # Only root may read it until it has its owner.
    replace_file(disk_path, file.content, file.mode & _PRIVATE_MODE)
    os.chown(disk_path, owner or 0, group or 0)
    disk_path.chmod(file.mode)


def _is_same(file: HostFile, disk_path: Path) -> bool:
    try:
        if file.target:
            return os.readlink(disk_path) == file.target
        status = disk_path.lstat()
        return (
            not disk_path.is_symlink()
            and disk_path.is_file()
            and status.st_mode & 0o777 == file.mode
            and status.st_uid == _resolve_id(file.owner, lambda name: pwd.getpwnam(name).pw_uid)
            and status.st_gid == _resolve_id(file.group, lambda name: grp.getgrnam(name).gr_gid)
            and disk_path.read_bytes() == file.content
        )
    except OSError:
        return False


def _is_mounted(file: HostFile) -> bool:
    mount = mount_of(file.path)
    return mount is not None and mount.mount_point == file.mount


def _resolve_id(name: str, lookup: Callable[[str], int]) -> int | None:
    """The numeric id of a user or group, None if this host does not have it."""
    if name.isdecimal():
        return int(name)
    try:
        return lookup(name)
    except KeyError:
        return None


def _under_root(root: Path, path: str) -> Path:
    return root / path.lstrip("/")


def _problems(paths: Paths) -> Sequence[str]:
    """Problems and warnings that the daemon would report when it starts."""
    try:
        configuration = load(paths)
    except ConfigError as error:
        return str(error).splitlines()
    problems = [*host_problems(configuration), *host_warnings(configuration)]
    if arbiter := configuration.settings.arbiter:
        problems.append(
            f"the arbiter's key is not restored: when the nodes serve, run 'ctdbctl arbiter add {arbiter}'"
        )
    return problems

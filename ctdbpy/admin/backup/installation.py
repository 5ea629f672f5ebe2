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
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final

from ctdbpy.admin.backup.archive import Archive, unpack
from ctdbpy.admin.backup.collection import Belonging
from ctdbpy.admin.backup.creation import belonging
from ctdbpy.admin.backup.manifest import BackedDatabase, Manifest
from ctdbpy.client import backups
from ctdbpy.client.connection import Connection, NoDaemon
from ctdbpy.config.configuration import host_problems, host_warnings, load
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.mounts import mount_of
from ctdbpy.errors import ClientError, ConfigError
from ctdbpy.host.files.atomic import put_in_place, replace_file
from ctdbpy.store.databases import HASH_SIZE, DatabaseKind, file_name, open_flags
from ctdbpy.store.tdb import NOSYNC, Tdb
from ctdbpy.wire.constants import DbFlag

#: Files that take effect just by existing. Those that are not in the backup are moved away.
_COUNTING: Final = (
    *("ctdb.conf", "nodes", "public_addresses", "home_nodes", "ctdb.tunables", "tunables.d/*"),
    *("script.options", "events/*/*", "nfs-checks.d/*", "rc.local", "rc.local.d/*", "static-routes"),
    "iscsi.yaml",
)
_PRIVATE_MODE: Final = 0o700
_SCRATCH: Final = ".restore-"
#: Older scratch directories are abandoned: no restore takes this long.
_SCRATCH_S: Final = 24 * 3600


def why_not_free(paths: Paths, persistent: str, *, overwrite: bool, root: Path = Path("/")) -> str:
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
class Installed:
    """The result. kept: directory of the replaced files, "" if there are none. to_do: what is left to do."""

    kept: str
    to_do: tuple[str, ...]


def install(file: IO[bytes], paths: Paths, *, overwrite: bool, root: Path = Path("/")) -> Installed:
    """Restore this host as the node in the archive.

    root: Directory in which the host's `/` is. Nothing else is changed before all databases are written and
    synced. Raises ClientError, OSError.
    """
    archive = Archive(file)
    manifest = archive.manifest
    node = manifest.nodes[0]

    def need_free() -> None:
        if problem := why_not_free(paths, node.persistent, overwrite=overwrite, root=root):
            raise ClientError(f"cannot make this host a node, nothing was changed: {problem}")

    need_free()
    var = _below(root, str(paths.var))
    with scratch_in(var) as scratch:
        contents = unpack(archive, scratch)
        drafts = [
            (file_name(each.name, node.number), _make_database(each, contents, scratch))
            for each in manifest.databases
            if each.flags & DbFlag.PERSISTENT
        ]
        need_free()  # Check again: unpacking takes a while.
        change = _Change(root, var / time.strftime("before-restore-%Y%m%dT%H%M%SZ", time.gmtime()))
        for old in _old_state(paths, node.persistent, root):
            change.put_aside(old)
        # Files last: if the host loses power before, it must not start as a node without databases.
        persistent = _below(root, node.persistent)
        persistent.mkdir(mode=_PRIVATE_MODE, parents=True, exist_ok=True)
        for name, draft in drafts:
            _move(draft, persistent / name)
        _write_files(manifest, contents, paths, change)
    return Installed(
        str(change.aside) if change.aside.exists() else "",
        (*change.notes, *(_problems(paths) if root == Path("/") else ())),
    )


@contextmanager
def scratch_in(var: Path) -> Iterator[Path]:
    """A temporary directory for unpacked files and secrets. Also removes those of killed processes."""
    var.mkdir(mode=_PRIVATE_MODE, parents=True, exist_ok=True)
    for old in var.glob(f"{_SCRATCH}*"):
        if time.time() - old.stat().st_mtime > _SCRATCH_S:
            shutil.rmtree(old, ignore_errors=True)
    with tempfile.TemporaryDirectory(dir=var, prefix=_SCRATCH) as name:
        yield Path(name)


def _old_databases(paths: Paths, persistent: str, root: Path) -> Iterator[Path]:
    for directory in {Path(persistent), paths.persistent, *_configured(paths, root)}:
        yield from sorted(_below(root, str(directory)).glob("*.tdb.*"))


def _old_state(paths: Paths, persistent: str, root: Path) -> Iterator[Path]:
    """Databases, their histories, and the quorum configuration: a new cluster has to create its own."""
    yield from _old_databases(paths, persistent, root)
    yield from sorted(_below(root, persistent).glob(".history.*"))
    yield from (each for each in _below(root, str(paths.state)).glob("*") if each.is_file())


def _configured(paths: Paths, root: Path) -> Iterator[Path]:
    if root == Path("/"):
        with suppress(ConfigError):
            yield load(paths).paths.persistent


# -- databases --------------------------------------------------------------------------------------


def _make_database(each: BackedDatabase, contents: dict[str, Path], scratch: Path) -> Path:
    """Write a database file, as the daemon would create it, with the records of a backup."""
    backup = backups.read_backup(str(contents[each.member.name]))
    draft = scratch / f"{each.name}.new"
    flags = open_flags(DatabaseKind.PERSISTENT, mutexes=False) | NOSYNC
    found = 0
    with Tdb.open(draft, hash_size=HASH_SIZE, flags=flags) as tdb:
        for buffer in backups.read_buffers(backup):
            for record in buffer.records:
                tdb.store(record.key, record.data)
                found += 1
    if found != backup.records:
        raise ClientError(f"cannot restore '{each.name}': its backup has {found} of {backup.records} records")
    contents[each.member.name].unlink()
    return draft


def _move(draft: Path, target: Path) -> None:
    """Move a finished file to its place, also across file systems."""
    if draft.stat().st_dev != target.parent.stat().st_dev:
        near = target.with_name(f".{target.name}.new")
        shutil.copyfile(draft, near)
        near.chmod(0o600)
        draft = near
    put_in_place(draft, target)


# -- files ------------------------------------------------------------------------------------------


@dataclass(slots=True)
class _Change:
    """Changes to the host's files. aside: directory for replaced files, created when it is needed."""

    root: Path
    aside: Path
    notes: list[str] = field(default_factory=list)

    def put_aside(self, place: Path) -> None:
        """Move a file or a link to `aside`."""
        shutil.move(place, self._kept(place))

    def copy_aside(self, place: Path) -> None:
        """Copy a file or a link to `aside`. The original stays until it is replaced."""
        kept = self._kept(place)
        shutil.copy2(place, kept, follow_symlinks=False)
        about = place.lstat()
        os.chown(kept, about.st_uid, about.st_gid, follow_symlinks=False)

    def _kept(self, place: Path) -> Path:
        self.aside.mkdir(mode=_PRIVATE_MODE, exist_ok=True)
        kept = self.aside / place.relative_to(self.root)
        kept.parent.mkdir(parents=True, exist_ok=True)
        return kept


def _write_files(manifest: Manifest, contents: dict[str, Path], paths: Paths, change: _Change) -> None:
    files = [
        belonging(each, contents[each.member.name].read_bytes() if each.member else b"")
        for each in manifest.files
    ]
    wanted = {each.path for each in files}
    for place in _counting(paths, change.root):
        if f"/{place.relative_to(change.root)}" not in wanted:
            change.put_aside(place)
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


def _counting(paths: Paths, root: Path) -> Iterator[Path]:
    etc = _below(root, str(paths.etc))
    for pattern in _COUNTING:
        yield from (each for each in sorted(etc.glob(pattern)) if each.is_symlink() or each.is_file())
    for path in (paths.cluster, paths.own_node):
        if os.path.lexists(place := _below(root, str(path))):
            yield place


def _write_file(each: Belonging, change: _Change) -> None:
    place = _below(change.root, each.path)
    is_private = each.is_secret and not each.path.startswith("/etc/")
    place.parent.mkdir(mode=_PRIVATE_MODE if is_private else 0o755, parents=True, exist_ok=True)
    if _is_same(each, place):
        return
    if place.is_dir() and not place.is_symlink():
        change.notes.append(f"'{each.path}' is not restored: there is a directory of this name")
        return
    if os.path.lexists(place):
        change.copy_aside(place)
    if each.target:
        draft = place.with_name(f".{place.name}.new")
        draft.unlink(missing_ok=True)
        draft.symlink_to(each.target)
        draft.replace(place)
        if not place.exists() and change.root == Path("/"):
            change.notes.append(f"'{each.path}' is a link to '{each.target}', which does not exist")
        return
    owner = _number(each.owner, lambda name: pwd.getpwnam(name).pw_uid)
    group = _number(each.group, lambda name: grp.getgrnam(name).gr_gid)
    if owner is None or group is None:
        change.notes.append(
            f"'{each.path}' belongs to root: there is no '{each.owner}:{each.group}' on this host"
        )
    # Only root may read it until it has its owner.
    replace_file(place, each.content, each.mode & _PRIVATE_MODE)
    os.chown(place, owner or 0, group or 0)
    place.chmod(each.mode)


def _is_same(each: Belonging, place: Path) -> bool:
    try:
        if each.target:
            return os.readlink(place) == each.target
        about = place.lstat()
        return (
            not place.is_symlink()
            and place.is_file()
            and about.st_mode & 0o777 == each.mode
            and about.st_uid == _number(each.owner, lambda name: pwd.getpwnam(name).pw_uid)
            and about.st_gid == _number(each.group, lambda name: grp.getgrnam(name).gr_gid)
            and place.read_bytes() == each.content
        )
    except OSError:
        return False


def _is_mounted(each: Belonging) -> bool:
    mount = mount_of(each.path)
    return mount is not None and mount.place == each.mount


def _number(name: str, known: Callable[[str], int]) -> int | None:
    """The numeric id of a user or group, None if this host does not have it."""
    if name.isdecimal():
        return int(name)
    try:
        return known(name)
    except KeyError:
        return None


def _below(root: Path, path: str) -> Path:
    return root / path.lstrip("/")


def _problems(paths: Paths) -> Sequence[str]:
    """Problems and warnings that the daemon would report when it starts."""
    try:
        configuration = load(paths)
    except ConfigError as error:
        return str(error).splitlines()
    return (*host_problems(configuration), *host_warnings(configuration))

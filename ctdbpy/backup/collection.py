# SPDX-License-Identifier: GPL-3.0-or-later
"""Collects the files for a node's backup: configuration that an administrator wrote, and Samba's secrets.

Files of packages, data in the cluster file system and the host's network configuration are left out.
"""

from __future__ import annotations

import grp
import os
import pwd
import re
import stat
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.backup.manifest import FILE_BYTES_MAX, is_system_path
from ctdbpy.config.configuration import load
from ctdbpy.config.legacy.script_options import parse_plain_options
from ctdbpy.config.parsing.files import BYTE_ORDER_MARK
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.fence_devices import FenceDevice, FenceKind
from ctdbpy.config.schema.mounts import mount_of
from ctdbpy.config.schema.settings import Settings
from ctdbpy.config.yaml.reader import read_cluster_leniently
from ctdbpy.errors import ConfigError, StoreError
from ctdbpy.runtime import state
from ctdbpy.servers import stored_needs
from ctdbpy.servers.iscsi.events import MANAGED_FILE
from ctdbpy.servers.smb.smb_conf import programs_of
from ctdbpy.servers.stored_needs import StoredNeeds
from ctdbpy.store.tdb import Tdb

SAMBA_CONF: Final = "/etc/samba/smb.conf"
_PRIVATE: Final = "/var/lib/samba/private"
_USERSHARES: Final = "/var/lib/samba/usershares"
_KEYTAB: Final = "/etc/krb5.keytab"
_GANESHA: Final = "/etc/ganesha/ganesha.conf"
#: The options of its unit, such as EPOCH_EXEC, on Debian and on RHEL.
_GANESHA_OPTIONS: Final = ("/etc/ganesha/nfs-ganesha", "/etc/sysconfig/ganesha")
_ISCSI: Final = "iscsi.yaml"
_MANAGED_TARGETS: Final = Path("scripts", state.PERSISTENT_DIR, MANAGED_FILE)
_NEEDS: Final = Path("scripts", state.PERSISTENT_DIR, stored_needs.NAME)
_LAST_TESTPARM: Final = Path("scripts/samba/smb.conf")
_NFS: Final = ("/etc/exports", "/etc/exports.d/*.exports", "/etc/nfs.conf", "/etc/nfs.conf.d/*.conf")
_DOMAIN: Final = ("/etc/krb5.conf", "/etc/krb5.conf.d/*", "/etc/nsswitch.conf")

#: These includes are no configuration: the node writes them for its present mounts and addresses.
_TRANSIENT: Final = ("/closed-shares/%R", "/smb-channels/%i")
#: Options of smb.conf that name a file with more configuration.
_SAMBA_FILES: Final = frozenset({"include", "config file", "username map"})
_SAMBA_KEYTAB: Final = "dedicated keytab file"
_SAMBA_PRIVATE: Final = ("private dir", "private directory")
_MACRO: Final = re.compile(r"%.")
_GANESHA_INCLUDE: Final = re.compile(r"^[ \t]*%(include|dir)[ \t]+\"?([^\s\";]+)", re.MULTILINE)
_PASSWORD_FILE: Final = re.compile(r"password file[\"']?[ \t]*:[ \t]*(\"[^\"\n]+\"|'[^'\n]+'|[^\"'\s,}#]+)")
#: Options of fence agents that name a file with a key or a password.
_AGENT_SECRETS: Final = frozenset(
    {"identity_file", "passwd_script", "password_script", "snmp_priv_passwd_script"}
)
_READ_ATTEMPTS: Final = 5
#: Maximum for all files of one host. More cannot be configuration, and a backup holds many nodes.
_ALL_BYTES_MAX: Final = 128 << 20
#: Paths that belong to one host, even if they are on a separate file system.
_HOST_PREFIXES: Final = ("/etc/", "/var/", "/usr/", "/opt/", "/root/")


@dataclass(frozen=True, slots=True)
class HostFile:
    """A file with its content, or a link to `target`. mount: see `FileEntry`."""

    path: str
    content: bytes = b""
    target: str = ""
    mode: int = 0o644
    owner: str = "root"
    group: str = "root"
    mount: str = ""
    is_secret: bool = False


def collect_files(
    paths: Paths, *, secrets: bool, root: Path = Path("/")
) -> tuple[tuple[HostFile, ...], tuple[str, ...]]:
    """Collect the files of this host. Returns them, and a text for each that could not be read.

    secrets: Include files with secrets. root: Directory in which the host's `/` is.
    """
    collector = _Collector(root, secrets)
    settings = list(_options(paths, root, collector.missing))
    options = dict(settings)
    declared = stored_needs.FILE.read_at(root / str(paths.var / _NEEDS).lstrip("/")) or StoredNeeds()
    # A node that has only run release 0.3 has declared nothing, but has the second file.
    targets = options.get("CTDB_ISCSI_TARGETS") or str(paths.etc / _ISCSI), str(paths.var / _MANAGED_TARGETS)
    named = (
        text.strip("\"'") for each in targets for text in _PASSWORD_FILE.findall(collector.read_text(each))
    )
    for path in (*declared.secrets, *named):
        collector.add_file(path, is_secret=True)
    for pattern in (f"{paths.cluster_key}*", f"{paths.cluster_key.with_name('.cluster.key')}*"):
        # Temporary files and editors' backup copies have the same secrets.
        collector.add_glob(pattern, is_secret=True)
    collector.add_tree(str(paths.cluster.with_name("secrets")), is_secret=True)
    for device in _fence_devices(collector.read_text(str(paths.cluster))):
        for _name, path in (*device.secrets, *(each for each in device.options if each[0] in _AGENT_SECRETS)):
            collector.add_file(path, is_secret=True)
        if device.kind in (FenceKind.COMMAND, FenceKind.AGENT):
            settings.append(("fence device", device.target))
    collector.add_samba()
    # This has the shares that were made by hand in the registry, too.
    served = samba_options(collector.read_text(str(paths.var / _LAST_TESTPARM)))
    for path in (*declared.files, *programs_of(served)):
        collector.add_file(path)
    for tree in dict.fromkeys((str(paths.etc), str(paths.cluster.parent))):
        collector.add_tree(tree)
    for pattern in (*_NFS, *_GANESHA_OPTIONS, *_DOMAIN):
        collector.add_glob(pattern)
    collector.add_with_includes(options.get("CTDB_GANESHA_CONF") or _GANESHA, _ganesha_includes)
    for name, value in settings:
        for word in value.removeprefix("!").split():
            if word.startswith("/"):
                collector.add_glob(f"{word}/*" if name.endswith("CHECKS_DIR") else word)
    found = sorted(collector.found.values(), key=lambda each: each.path)
    return tuple(found), tuple(collector.missing)


def samba_options(text: str) -> Iterator[tuple[str, str]]:
    """Options of all sections of smb.conf: name (lower case, single blanks) and value."""
    for line in text.replace("\\\n", "").splitlines():
        name, equals, value = line.strip().partition("=")
        if equals and not name.startswith(("#", ";")):
            yield " ".join(name.lower().split()), value.strip().strip('"')


def _ganesha_includes(text: str) -> Iterator[str]:
    """The paths and patterns that a file of NFS-Ganesha includes. A `%dir` may end in a pattern."""
    for kind, path in _GANESHA_INCLUDE.findall(text):
        yield path if kind == "include" or set(path) & set("*?[") else f"{path}/*"


def _options(paths: Paths, root: Path, missing: list[str]) -> Iterator[tuple[str, str]]:
    """Settings and options of event scripts whose values may name files."""
    if root == Path("/"):
        try:
            configuration = load(paths)
        except ConfigError as error:
            missing.append(f"files that the configuration names: {str(error).splitlines()[0]}")
        else:
            yield from _settings(configuration.settings)
            for option in configuration.script_options or ():
                yield option.name, option.value
    etc = root / str(paths.etc).lstrip("/")
    for file in (etc / "script.options", *sorted((etc / "events" / "legacy").glob("*.options"))):
        try:
            text = file.read_text(encoding="utf-8", errors="replace")
        except OSError:
            continue
        yield from ((name, value) for _line, name, value in parse_plain_options(text, str(paths.etc)))


def _fence_devices(text: str) -> list[FenceDevice]:
    """The fence devices of all nodes in a cluster file, even if it has errors elsewhere."""
    try:
        nodes = read_cluster_leniently(text.removeprefix(BYTE_ORDER_MARK), "")[0].nodes
    except ConfigError:
        return []  # `_options` reports it.
    return [device for node in nodes for level in node.fences for device in level]


def _settings(settings: Settings) -> Iterator[tuple[str, str]]:
    """Settings that name programs or scripts. A cluster lock that is a file has no content."""
    lock = settings.lock or ""
    yield "cluster lock", lock if lock.startswith("!") else ""
    yield "nodes list", settings.nodes_list or ""
    yield "fence command", settings.fence_command or ""
    yield "storage driver", driver if (driver := settings.storage_driver or "").startswith("/") else ""
    yield "lock debug script", str(settings.lock_debug_script or "")
    yield "event debug script", str(settings.event_debug_script or "")


class _Collector:
    """The files found so far, by path."""

    def __init__(self, root: Path, secrets: bool) -> None:
        self.found: dict[str, HostFile] = {}
        self.missing: list[str] = []
        self._root = root
        self._secrets = secrets
        self._excluded: set[str] = set()
        self._bytes_left = _ALL_BYTES_MAX

    def add_tree(self, directory: str, *, is_secret: bool = False) -> None:
        """Add all files and links below a directory."""
        for parent, directories, files in os.walk(self._disk_path(directory)):
            directories.sort()
            links = [each for each in directories if os.path.islink(os.path.join(parent, each))]
            for name in sorted((*files, *links)):
                self.add_file(self._host_path(os.path.join(parent, name)), is_secret=is_secret)

    def add_glob(self, pattern: str, *, is_secret: bool = False) -> None:
        """Add the files that match a shell pattern."""
        if not any(letter in pattern for letter in "*?["):
            self.add_file(pattern, is_secret=is_secret)
            return
        for disk_path in sorted(self._root.glob(pattern.lstrip("/"))):
            self.add_file(self._host_path(str(disk_path)), is_secret=is_secret)

    def add_with_includes(self, first: str, find_includes: Callable[[str], Iterable[str]]) -> None:
        """Add a file, the files that `find_includes` finds in its text, and their includes in turn."""
        pending, seen = [first], set[str]()
        while pending:
            path = os.path.join(os.path.dirname(first), pending.pop())
            if path in seen or not path.startswith("/"):
                continue
            seen.add(path)
            self.add_glob(path)
            if "*" not in path:
                pending.extend(find_includes(self.read_text(path)))
            else:
                pending.extend(self._host_path(str(each)) for each in self._root.glob(path.lstrip("/")))

    def add_samba(self) -> None:
        """Add smb.conf, the files that it includes, and Samba's secrets."""
        private, keytabs, shares = {_PRIVATE}, {_KEYTAB}, {_USERSHARES}

        def find_includes(text: str) -> Iterator[str]:
            for name, value in samba_options(text):
                if name in _SAMBA_PRIVATE:
                    private.add(value)
                elif name == "usershare path":
                    shares.add(value)
                elif name == _SAMBA_KEYTAB:
                    keytabs.add(value.rpartition(":")[2])
                elif name in _SAMBA_FILES and value.startswith("/") and not value.endswith(_TRANSIENT):
                    # Macros depend on the client, user or host. So take all files that match.
                    yield _MACRO.sub("*", value)

        self.add_with_includes(SAMBA_CONF, find_includes)
        for path in sorted(keytabs):
            self.add_file(path, is_secret=True)
        for directories, is_secret in ((private, True), (shares, False)):
            for path in sorted(directories):
                if path.startswith("/"):
                    self.add_tree(path, is_secret=is_secret)

    def add_file(self, path: str, *, is_secret: bool = False) -> None:
        """Add a file, or a link and its target. A missing file is ignored."""
        path = os.path.normpath(path)
        if path in self.found or path in self._excluded or is_system_path(path) or not path.startswith("/"):
            return
        disk_path = self._disk_path(path)
        if is_secret and not self._secrets:
            self._excluded.add(path)
            if os.path.islink(disk_path):
                self.add_file(os.path.join(os.path.dirname(path), os.readlink(disk_path)), is_secret=True)
            return
        try:
            status = os.lstat(disk_path)
            if stat.S_ISLNK(status.st_mode):
                target = os.readlink(disk_path)
                self.found[path] = HostFile(path, target=target, mount=_shared_mount(path))
                self.add_file(os.path.join(os.path.dirname(path), target), is_secret=is_secret)
                return
            if not stat.S_ISREG(status.st_mode):
                return
            content = (
                _read_database(disk_path)
                if is_secret and path.endswith((".tdb", ".ldb"))
                else _read(disk_path)
            )
            self._bytes_left -= len(content)
            if self._bytes_left < 0:
                raise OSError(f"all files together are larger than {_ALL_BYTES_MAX >> 20} MiB")
        except (FileNotFoundError, NotADirectoryError):
            return
        except OSError as error:
            self.missing.append(f"'{path}': {error.strerror or error}")
            return
        self.found[path] = HostFile(
            path,
            content,
            mode=stat.S_IMODE(status.st_mode) & 0o777,
            owner=_name_or_id(lambda: pwd.getpwuid(status.st_uid).pw_name, status.st_uid),
            group=_name_or_id(lambda: grp.getgrgid(status.st_gid).gr_name, status.st_gid),
            mount=_shared_mount(path),
            is_secret=is_secret,
        )

    def read_text(self, path: str) -> str:
        """The content of a file as text, "" if it cannot be read."""
        try:
            return _read(self._disk_path(path)).decode(errors="replace")
        except OSError:
            return ""

    def _disk_path(self, path: str) -> str:
        return os.path.join(self._root, path.lstrip("/"))

    def _host_path(self, disk_path: str) -> str:
        return "/" + os.path.relpath(disk_path, self._root)


def _read(disk_path: str) -> bytes:
    """Read a plain file that does not change meanwhile. Raises OSError."""
    for _ in range(_READ_ATTEMPTS):
        # O_NONBLOCK: if a pipe has replaced the file, opening it must not block.
        with open(os.open(disk_path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC), "rb") as file:
            before = os.fstat(file.fileno())
            if not stat.S_ISREG(before.st_mode):
                raise OSError("it is not a plain file")
            if before.st_size > FILE_BYTES_MAX:
                raise OSError(f"it is larger than {FILE_BYTES_MAX >> 20} MiB")
            data = file.read(FILE_BYTES_MAX + 1)
            after = os.fstat(file.fileno())
        if len(data) == after.st_size and before.st_mtime_ns == after.st_mtime_ns:
            return data
    raise OSError("it changes while it is read")


def _read_database(disk_path: str) -> bytes:
    """Read a TDB file while it is locked: other writers wait until it is read."""
    try:
        with Tdb.open(disk_path, open_flags=os.O_RDWR) as tdb:
            tdb.lockall()
            try:
                return _read(disk_path)
            finally:
                tdb.unlockall()
    except StoreError:
        return _read(disk_path)


def _shared_mount(path: str) -> str:
    """Mount point of a file system that other hosts may share, "" for a path that belongs to this host."""
    if path.startswith(_HOST_PREFIXES):
        return ""
    mount = mount_of(path)
    return "" if mount is None or mount.is_local or mount.mount_point == "/" else mount.mount_point


def _name_or_id(lookup: Callable[[], str], number: int) -> str:
    try:
        return lookup()
    except KeyError:
        return str(number)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Closes single shares of this node's smbd, wherever they are defined.

While a share is closed, the last line of smb.conf includes a file in /run that makes it unavailable. The name
of that file is `%R`, the protocol that a client has negotiated. So only an smbd with a client finds it, and
testparm and all other tools still show the shares as the administrator has made them.

Source: smb.conf(5); Samba's source3/smbd/smb2_negprot.c and smb1_negprot.c for the names of the protocols.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Set
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.config.schema import mounts
from ctdbpy.errors import ServiceError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.runtime import commands, service_control
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import Daemon
from ctdbpy.servers.smb import conf_files, configuration_cache
from ctdbpy.servers.smb.smb_conf import SambaConfiguration

_PROTOCOLS: Final = (
    *("CORE", "COREPLUS", "LANMAN1", "LANMAN2", "NT1", "SMB2_02", "SMB2_10", "SMB2_22", "SMB2_24"),
    *("SMB3_00", "SMB3_02", "SMB3_10", "SMB3_11"),
)
#: smbd may read a share of the registry after this, and that may say `available = yes`. Hence the program.
_REFUSAL: Final = {"available": "no", "root preexec": "false", "root preexec close": "yes"}
_DIRECTORY: Final = "closed-shares"
_HOMES: Final = "homes"
_TIMEOUT_S: Final = 10
#: Each message starts a program. Of more shares than this, only those with clients get one.
_MESSAGES_MAX: Final = 5


@dataclass(frozen=True, slots=True)
class ShareGate:
    """The `Gate` of smbd."""

    node: Node
    smbd: Daemon
    configuration: Callable[[], SambaConfiguration]

    def names(self, directories: Set[str]) -> list[str]:
        return list(self._sections(directories))

    def find_exposed(self, directories: Set[str], loaded: Set[str]) -> set[str]:
        """smbd resolves a share's path again and again, and refuses the share while that is missing."""
        return {path for name, path in self._sections(directories).items() if self._is_exposed(name, path)}

    def should_stop(self, directories: Set[str]) -> bool:
        return False

    def require_closable(self, directories: Set[str], main_file: Path) -> None:
        """Raise ServiceError if `close` would, with this smb.conf. Changes nothing."""
        self._require_no_homes(directories)
        _require_one_file(self.configuration())
        _require_own_disk(str(main_file))

    def close(self, directories: Set[str], *, new: Set[str]) -> None:
        self._require_no_homes(directories)
        has_changed = self._refuse(directories)
        if has_changed or new:
            self._send("reload-config")
            self.disconnect(directories)

    def disconnect(self, directories: Set[str]) -> None:
        names = self.names(directories)
        if len(names) > _MESSAGES_MAX and service_control.processes(self.smbd):
            argv = ["net", "status", "shares", "parseable"]
            rows = commands.run(argv, timeout_s=_TIMEOUT_S).output.lower().splitlines()
            used = {row.partition("\\")[0] for row in rows}
            names = [name for name in names if name.lower() in used]
        for name in names:
            self._send("close-share", name)

    def open(self, directories: Set[str], *, closed: Set[str]) -> None:
        if closed and _directory(self.node).exists():
            self._refuse(closed)
        else:
            clear(self.node)
        self._send("reload-config")

    def files(self) -> list[str]:
        return [configuration_cache.main_file(self.node)]

    def _sections(self, directories: Set[str]) -> dict[str, str]:
        """By name, the directory of each share that has one of these."""
        configuration = self.configuration()
        found = {}
        for name in configuration.sections:
            share = configuration.directory_of(name)
            if share is not None and share.directory in directories:
                found[name] = share.directory
        return found

    def _require_no_homes(self, directories: Set[str]) -> None:
        for name, directory in self._sections(directories).items():
            if name.lower() == _HOMES and self._is_exposed(name, directory):
                raise ServiceError("cannot close [homes] alone: each session has its own copy of it")

    def _is_exposed(self, name: str, directory: str) -> bool:
        configuration = self.configuration()
        mount = mounts.mount_of(directory)
        # Such a program often creates the directory. Only a local disk is certain to answer.
        if configuration.text(name, "root preexec") or mount is None or not mount.is_disk:
            return True
        if not os.path.isdir(directory):
            return False
        has_directory_per_user = name.lower() == _HOMES and "%" in configuration.text(name, "path")
        return not has_directory_per_user or bool(os.listdir(directory))

    def _refuse(self, directories: Set[str]) -> bool:
        """Have new connections to these shares refused, and to no others. Returns whether that is new."""
        configuration = self.configuration()
        _require_one_file(configuration)
        main, directory = _main_file(self.node), _directory(self.node)

        text = _format(configuration, self.names(directories)).encode()
        file = directory / "shares.conf"
        has_changed = not file.exists() or file.read_bytes() != text
        if has_changed:
            directory.mkdir(exist_ok=True)
            directory.chmod(0o755)
            for protocol in _PROTOCOLS:
                with suppress(FileExistsError):
                    file.with_name(protocol).symlink_to(file.name)
            replace_file(file, text, 0o644)
        return conf_files.add_closing(main, f"{directory}/%R") or has_changed

    def _send(self, *message: str) -> None:
        # An smbd that is left from the last daemon gets no messages. `startup` replaces it.
        if not self.node.is_starting and service_control.processes(self.smbd):
            commands.run(["smbcontrol", "--", "smbd", *message], timeout_s=_TIMEOUT_S)


def is_in_use(configuration: SambaConfiguration) -> bool:
    """Whether smb.conf had the include when this was read."""
    return Path(configuration.text("global", "include")).parent.name == _DIRECTORY


def clear(node: Node) -> None:
    """Remove all that closing has written. Without its file, a line that stays in smb.conf has no effect."""
    with suppress(ServiceError, OSError):
        shutil.rmtree(_directory(node), ignore_errors=True)
        conf_files.remove_closing(_main_file(node))


def _format(configuration: SambaConfiguration, names: list[str]) -> str:
    """The file that closes these shares."""
    closed = {name.lower() for name in names} - {_HOMES}
    sources = {name.lower(): own.get("copy", "").lower() for name, own in configuration.sections.items()}
    affected = set(closed)
    while copies := {name for name, source in sources.items() if source in affected} - affected:
        affected |= copies

    lines = []
    for name in configuration.sections:
        if name.lower() in closed:
            # Without a path, smbd would log a warning for each client.
            options = {"path": "/dev/null", **_REFUSAL}
        elif name.lower() in affected:
            # When smbd reloads, `copy` passes the refusal on.
            options = {each: configuration.text(name, each) for each in _REFUSAL}
        else:
            continue
        lines.append(f"[{name}]")
        lines += [f"\t{each} = {value}" for each, value in options.items()]
    return "\n".join([*lines, "[global]\n"])


def _directory(node: Node) -> Path:
    return node.daemon_socket.with_name(_DIRECTORY)


def _main_file(node: Node) -> Path:
    """Raises ServiceError if other nodes may read smb.conf, too."""
    path = configuration_cache.main_file(node)
    _require_own_disk(path)
    return Path(path).resolve()


def _require_own_disk(main_file: str) -> None:
    mount = mounts.mount_of(main_file) if main_file else None
    if mount is None or not mount.is_disk:
        raise ServiceError("cannot close a share alone: smb.conf is not on a disk of this node")


def _require_one_file(configuration: SambaConfiguration) -> None:
    is_registry = configuration.value("global", "config backend") == "registry"
    if is_registry or configuration.text("global", "config file"):
        raise ServiceError("cannot close a share alone: smb.conf has 'config backend' or 'config file'")

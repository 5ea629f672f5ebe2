# SPDX-License-Identifier: GPL-3.0-or-later
"""The setting `storage driver`: how the cluster file system is told that a node is lost.

Source: docs/how-to/storage.md.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.values import InvalidValue, ParseContext, read_command
from ctdbpy.config.schema import mounts

CEPHFS: Final = "cephfs"
GLUSTERFS: Final = "glusterfs"
#: An administrator has decided against a driver.
NONE: Final = "none"


@dataclass(frozen=True, slots=True)
class FileSystem:
    """A file system with a built-in driver. `timeout_s`: how long it waits for a dead node by default."""

    title: str
    mount_kinds: tuple[str, ...]
    timeout_s: int
    options: tuple[str, ...] = ()


FILE_SYSTEMS: Final[Mapping[str, FileSystem]] = {
    CEPHFS: FileSystem("CephFS", ("ceph", "fuse.ceph-fuse"), 60, ("user", "conf", "keyring", "fs")),
    GLUSTERFS: FileSystem("GlusterFS", ("fuse.glusterfs",), 42, ("volume",)),
}


def read_storage_driver(text: str, context: ParseContext) -> str:
    """Return the setting with its names in lower case. Raises InvalidValue."""
    if text.startswith("/"):
        return read_command(text, context)
    name, *words = text.split() or [""]
    name = name.lower()
    if name not in (*FILE_SYSTEMS, NONE):
        raise InvalidValue(f"write {', '.join(FILE_SYSTEMS)}, {NONE}, or the full path of a program")
    known = FILE_SYSTEMS[name].options if name in FILE_SYSTEMS else ()
    options = options_of(text)
    if len(options) < len(words) or not all(key in known and value for key, value in options.items()):
        listed = ", ".join(f"{key}=VALUE" for key in known)
        raise InvalidValue(f"'{name}' takes {f'{listed}, each at most once' if known else 'no options'}")
    return " ".join((name, *(f"{key}={value}" for key, value in options.items())))


def driver_of(setting: str | None) -> str:
    """The name of the driver or the path of the program; "" if there is none."""
    return "" if setting is None or setting == NONE else setting.split()[0]


def options_of(setting: str) -> dict[str, str]:
    """The options of a built-in driver."""
    return {key.lower(): value for key, _, value in (word.partition("=") for word in setting.split()[1:])}


def mounts_of(driver: str, table: Path = mounts.MOUNTS) -> list[mounts.Mount]:
    """This host's mounts of the file system of a built-in driver."""
    return [
        each for each in mounts.read_mounts(table).values() if each.kind in FILE_SYSTEMS[driver].mount_kinds
    ]


def mount_points(driver: str, table: Path = mounts.MOUNTS) -> list[str]:
    """Where this host has mounted the file system of a built-in driver."""
    return [each.mount_point for each in mounts_of(driver, table)]


def detect_driver(table: Path = mounts.MOUNTS) -> str:
    """The driver for a file system that this host has mounted, "" if there is none."""
    return next((driver for driver in FILE_SYSTEMS if mount_points(driver, table)), "")


def failover_delay_note(setting: str | None, quorum_lock: str, table: Path = mounts.MOUNTS) -> str:
    """Why the file system will delay a failover, and what to do. "" if it will not, or if that is accepted.

    quorum_lock: the cluster lock if it is the quorum, else "".
    """
    driver = driver_of(setting) or detect_driver(table)
    if setting == NONE or driver not in FILE_SYSTEMS:
        return ""
    known = FILE_SYSTEMS[driver]
    waits = f"clients wait for {known.title}'s own timeout ({known.timeout_s} s by default)"
    if setting is None:
        return (
            f"if a node loses power, {waits}; set 'storage driver' to '{driver}' to shorten that, "
            f"or to '{NONE}' to accept it"
        )
    mount = mounts.mount_of(quorum_lock, table) if quorum_lock.startswith("/") else None
    if mount is None or mount.kind not in known.mount_kinds:
        return ""
    return (
        f"if the leader loses power, {waits}, because the cluster lock is the quorum and lies on it; use a "
        "majority of three nodes, or a lock outside the file system, such as the RADOS lock"
    )

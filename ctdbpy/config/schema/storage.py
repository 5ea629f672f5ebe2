# SPDX-License-Identifier: GPL-3.0-or-later
"""The setting `storage driver`: how the cluster file system is told that a node is lost.

Source: docs/how-to/storage.md.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.values import InvalidValue, ParseContext, read_boolean, read_command
from ctdbpy.config.schema import mounts

CEPHFS: Final = "cephfs"
GLUSTERFS: Final = "glusterfs"
DLM: Final = "dlm"
#: An administrator has decided against a driver.
NONE: Final = "none"
#: The option of the driver for CephFS that can forbid it to restart an MDS.
RESTART_MDS: Final = "restart_mds"


@dataclass(frozen=True, slots=True)
class FileSystem:
    """A file system with a built-in driver.

    The driver is the module of the same name in `daemon.helpers.storage_drivers`.

    mount_kinds: Its types in the table of mounts. timeout_s: How long it waits for a dead node by default.
    options: Those of the setting. name_option: The one that names the NAS's file system or volume.
    evicts: A release shuts all clients at a host's address out of the file system. So it also fences that
    host, and the leader does it for all nodes. Otherwise each node releases the lost one for itself.
    summary: What the driver does, for the manual.
    has_pacemaker: Pacemaker mounts it, and fences lost hosts for it. The driver follows these decisions.
    """

    title: str
    mount_kinds: tuple[str, ...]
    timeout_s: int
    options: tuple[str, ...]
    name_option: str
    evicts: bool
    summary: str
    has_pacemaker: bool = False

    @property
    def without_driver(self) -> str:
        """What happens if no driver is set."""
        if self.has_pacemaker:
            return f"the cluster may go on without a node that {self.title} keeps, or wait for a fenced one"
        return (
            f"if a node loses power, clients wait for {self.title}'s own timeout "
            f"({self.timeout_s} s by default)"
        )

    @property
    def with_driver(self) -> str:
        """What the driver changes."""
        if self.has_pacemaker:
            return f"the cluster goes on without a lost node as soon as {self.title} has it fenced"
        return f"{self.title} releases a lost node at once"


FILE_SYSTEMS: Final[Mapping[str, FileSystem]] = {
    CEPHFS: FileSystem(
        "CephFS",
        ("ceph", "fuse.ceph-fuse"),
        timeout_s=60,
        options=("user", "conf", "keyring", "fs", RESTART_MDS),
        name_option="fs",
        evicts=True,
        summary="evicts the node, which also fences it; its options are user=NAME, conf=FILE, "
        f"keyring=FILE, fs=NAME, and {RESTART_MDS}=no, which forbids it to restart an MDS",
    ),
    GLUSTERFS: FileSystem(
        "GlusterFS",
        ("fuse.glusterfs",),
        timeout_s=42,
        options=("volume",),
        name_option="volume",
        evicts=False,
        summary="closes the connections of the NAS's volumes to the node; its option is volume=NAME",
    ),
    DLM: FileSystem(
        "DLM",
        ("gfs2", "ocfs2"),
        timeout_s=60,
        options=(),
        name_option="",
        evicts=False,
        summary="is for GFS2 and OCFS2 under Pacemaker: the cluster goes on when DLM has the node fenced",
        has_pacemaker=True,
    ),
}
#: For the option `--storage-driver`.
OPTION_HELP: Final = (
    f"Makes the file system release a lost node: {', '.join(FILE_SYSTEMS)}, a program, or none. Default: the "
    "one for the file system in use, if it works on all hosts."
)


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
    if RESTART_MDS in options:
        try:
            options[RESTART_MDS] = "yes" if read_boolean(options[RESTART_MDS], context) else "no"
        except InvalidValue as error:
            raise InvalidValue(f"for {RESTART_MDS}, {error}") from None
    return " ".join((name, *(f"{key}={value}" for key, value in options.items())))


def driver_of(setting: str | None) -> str:
    """The name of the driver or the path of the program; "" if there is none."""
    return "" if setting is None or setting == NONE else setting.split()[0]


def file_system_of(setting: str | None) -> FileSystem | None:
    """The file system of a built-in driver; None for a program, and without a driver."""
    return FILE_SYSTEMS.get(driver_of(setting))


def options_of(setting: str) -> dict[str, str]:
    """The options of a built-in driver."""
    return {key.lower(): value for key, _, value in (word.partition("=") for word in setting.split()[1:])}


def may_restart_mds(options: Mapping[str, str]) -> bool:
    """options: those of a setting that `read_storage_driver` has returned."""
    return options.get(RESTART_MDS) != "no"


def mounts_of(driver: str, table: Path = mounts.MOUNTS) -> list[mounts.Mount]:
    """This host's mounts of the file system of a built-in driver."""
    return [
        each
        for each in mounts.read_mounts(table).values()
        if each.kind in FILE_SYSTEMS[driver].mount_kinds and not _avoids_dlm(each)
    ]


def mount_points(driver: str, table: Path = mounts.MOUNTS) -> list[str]:
    """Where this host has mounted the file system of a built-in driver."""
    return [each.mount_point for each in mounts_of(driver, table)]


def detect_driver(table: Path = mounts.MOUNTS) -> str:
    """The driver for a file system that this host has mounted, "" if there is none."""
    return next((driver for driver in FILE_SYSTEMS if mount_points(driver, table)), "")


def saved_files(pattern: str) -> list[Path]:
    """Files that the event scripts have saved."""
    saved = Path(os.environ.get("CTDB_SCRIPT_VARDIR", "/var/lib/ctdb/scripts"), "lasting")
    return sorted(saved.glob(pattern))


def served_directly(driver: str) -> list[str]:
    """The file systems of this kind that servers reach without a mount; "" stands for the default one."""
    found = set()
    for file in saved_files("*.served"):
        with suppress(OSError, ValueError, LookupError, TypeError):
            found |= {name for kind, name in json.loads(file.read_bytes())["direct"] if kind == driver}
    return sorted(found)


def failover_delay_note(setting: str | None, quorum_lock: str, table: Path = mounts.MOUNTS) -> str:
    """Why the file system will delay a failover, and what to do. "" if it will not, or if that is accepted.

    quorum_lock: the cluster lock if it is the quorum, else "".
    """
    driver = driver_of(setting) or detect_driver(table) or next(filter(served_directly, FILE_SYSTEMS), "")
    if setting == NONE or driver not in FILE_SYSTEMS:
        return ""
    known = FILE_SYSTEMS[driver]
    if known.has_pacemaker:
        advice = f"set 'storage driver' to '{driver}' to prevent that, or to '{NONE}' to accept it"
        return f"{known.without_driver}; {advice}" if setting is None else ""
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
        f"if the leader loses power, {waits}, because the cluster lock is the quorum and lies on it; use an "
        "arbiter, a third node, or a lock outside the file system, such as the RADOS lock"
    )


def _avoids_dlm(mount: mounts.Mount) -> bool:
    """OCFS2 has a cluster stack of its own, too, and both file systems have a mode for a single host."""
    options = mount.options.split(",")
    return "lockproto=lock_nolock" in options or (
        mount.kind == "ocfs2" and "cluster_stack=pcmk" not in options
    )

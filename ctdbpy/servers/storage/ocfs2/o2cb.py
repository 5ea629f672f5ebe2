# SPDX-License-Identifier: GPL-3.0-or-later
"""Brings a cluster of OCFS2's own stack online in the kernel, and takes it offline.

The kernel learns the nodes from ocfs2-tools' program `o2cb`, which reads /etc/ocfs2/cluster.conf. Everything
else is done here, in the order of the original init script. So is a node added to a cluster that is online:
that program would also remove each node whose entry has changed, even one that has a file system mounted.

Source: Documentation/filesystems/ocfs2.rst and fs/ocfs2/cluster/nodemanager.c of Linux 6.1; o2cb(8).
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from ctdbpy.config.services.o2cb import StackNode
from ctdbpy.errors import HostError, ProgramNotStarted, ProgramTimeout
from ctdbpy.programs import run_program

CONFIGFS: Final = Path("/sys/kernel/config")
_STACK: Final = Path("/sys/fs/ocfs2/cluster_stack")
_PLUGINS: Final = Path("/sys/fs/ocfs2/loaded_cluster_plugins")
#: mkfs, fsck and tunefs take their locks here.
_DLMFS: Final = Path("/dlm")
_TIMEOUT_S: Final = 60.0
_O2CB: Final = "o2cb"


def load(stack: str) -> None:
    """Load the stack's kernel modules, and mount its pseudo file systems. Raises HostError."""
    _mount("configfs", CONFIGFS)
    if not _STACK.exists():
        _run("load the cluster stack", ["modprobe", "ocfs2_stackglue"])
    # All stacks but OCFS2's own one are driven from user space.
    plugin = _O2CB if stack == _O2CB else "user"
    if plugin not in _read(_PLUGINS).split():
        _run("load the cluster stack", ["modprobe", f"ocfs2_stack_{plugin}"])
    _mount("ocfs2_dlmfs", _DLMFS)
    if _read(_STACK) != stack:
        _write(_STACK, stack, "choose the cluster stack")


def start(cluster: str, attributes: Mapping[str, int], *, is_global: bool) -> None:
    """Register a cluster's nodes and timeouts in the kernel. With global heartbeats, start them.

    attributes: names below the cluster in configfs, and their values. Raises HostError.
    """
    _run(f"bring cluster '{cluster}' online", ["o2cb", "register-cluster", cluster])
    directory = CONFIGFS / "cluster" / cluster
    try:
        for name, value in _ordered_changes(directory, attributes):
            _write(directory / name, str(value), f"set '{name}' of cluster '{cluster}' to {value}")
        if is_global:
            start_heartbeats(cluster)
    except HostError:
        if not heartbeats(cluster):
            run_program(["o2cb", "unregister-cluster", cluster], timeout_s=_TIMEOUT_S)
        raise
    if (monitor := shutil.which("o2hbmonitor")) is not None:
        # It writes a line to the system's log when heartbeats become slow. A second instance exits by itself.
        run_program([monitor], timeout_s=_TIMEOUT_S)


def start_heartbeats(cluster: str) -> None:
    """Start the global heartbeats that do not run yet. Raises HostError."""
    _run("begin the heartbeats", ["o2cb", "start-heartbeat", cluster])


def add_node(cluster: str, node: StackNode) -> None:
    """Register another host in a cluster that is online. Raises HostError."""
    directory = CONFIGFS / "cluster" / cluster / "node" / node.name
    # The kernel takes the number only after the port and the address.
    values = {"ipv4_port": node.port, "ipv4_address": node.address, "num": node.number}
    try:
        directory.mkdir()
        try:
            for name, value in values.items():
                (directory / name).write_text(f"{value}\n", encoding="ascii")
        except OSError:
            directory.rmdir()
            raise
    except OSError as error:
        raise HostError(f"cannot add node '{node.name}' to cluster '{cluster}': {error.strerror}") from None


def stop(cluster: str, *, is_global: bool) -> None:
    """Unregister a cluster from the kernel. Raises HostError, even if a file system still uses it."""
    if is_global:
        _run("end the heartbeats", ["o2cb", "stop-heartbeat", cluster])
    for uuid in heartbeats(cluster):
        # A heartbeat without a file system: a mount has failed half-way.
        _run("end the heartbeats", ["ocfs2_hb_ctl", "-K", "-u", uuid])
    if left := heartbeats(cluster):
        raise HostError(
            f"cannot take cluster '{cluster}' offline: this host still writes heartbeats to '{left[0]}'; "
            "which program uses that file system?"
        )
    _run(f"take cluster '{cluster}' offline", ["o2cb", "unregister-cluster", cluster])


def is_online(cluster: str) -> bool:
    """True if the kernel knows this host as a node of the cluster."""
    flags = (CONFIGFS / "cluster" / cluster / "node").glob("*/local")
    return any(_read(each) == "1" for each in flags)


def nodes(cluster: str) -> list[StackNode]:
    """The nodes that the kernel knows, by their numbers."""
    found = []
    for directory in (CONFIGFS / "cluster" / cluster / "node").glob("*/"):
        number, address, port = (_read(directory / name) for name in ("num", "ipv4_address", "ipv4_port"))
        if number.isdecimal() and port.isdecimal():
            found.append(StackNode(int(number), directory.name, address, int(port)))
    return sorted(found, key=lambda node: node.number)


def online_clusters() -> list[str]:
    """The clusters that the kernel knows. It takes part in one at most."""
    return sorted(each.name for each in (CONFIGFS / "cluster").glob("*/") if is_online(each.name))


def heartbeats(cluster: str) -> list[str]:
    """The identifiers of the file systems to which this host writes heartbeats."""
    return sorted(each.name for each in (CONFIGFS / "cluster" / cluster / "heartbeat").glob("*/"))


def attributes(cluster: str, names: Iterable[str]) -> dict[str, str]:
    """The current values in configfs, "" for unknown attributes."""
    return {name: _read(CONFIGFS / "cluster" / cluster / name) for name in names}


def _ordered_changes(directory: Path, desired: Mapping[str, int]) -> list[tuple[str, int]]:
    """The changed values, ordered so that the idle timeout always stays above the keepalive delay."""
    changed = [(name, value) for name, value in desired.items() if _read(directory / name) != str(value)]
    idle = _read(directory / "idle_timeout_ms")
    keepalive = desired.get("keepalive_delay_ms", 0)
    return changed if idle.isdecimal() and keepalive >= int(idle) else changed[::-1]


def _mount(kind: str, directory: Path) -> None:
    if any(line.split()[1:3] == [str(directory), kind] for line in _read(Path("/proc/mounts")).splitlines()):
        return
    if kind not in _read(Path("/proc/filesystems")).split():
        _run(f"load '{kind}'", ["modprobe", kind])
    try:
        directory.mkdir(exist_ok=True)
    except OSError as error:
        raise HostError(f"cannot mount '{directory}': {error.strerror}") from None
    _run(f"mount '{directory}'", ["mount", "-t", kind, kind, str(directory)])


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="ascii", errors="replace").strip()
    except OSError:
        return ""


def _write(path: Path, text: str, action: str) -> None:
    try:
        path.write_text(f"{text}\n", encoding="ascii")
    except OSError as error:
        reason = error.strerror
        if heartbeats(path.parent.name) or heartbeats(path.parent.parent.name):
            reason = "a file system of this cluster is mounted; unmount it first"
        raise HostError(f"cannot {action}: {reason}") from None


def _run(action: str, argv: Sequence[str]) -> None:
    if os.geteuid() != 0:
        raise HostError(f"cannot {action}: only root may do that")
    try:
        result = run_program(argv, timeout_s=_TIMEOUT_S)
    except ProgramNotStarted:
        raise HostError(f"cannot {action}: there is no program '{argv[0]}'; install ocfs2-tools") from None
    except ProgramTimeout:
        raise HostError(f"cannot {action}: '{argv[0]}' has not ended after {_TIMEOUT_S:g} s") from None
    if result.status:
        raise HostError(
            f"cannot {action}: '{' '.join(argv)}' says: {result.last_line or 'it gives no reason'}"
        )

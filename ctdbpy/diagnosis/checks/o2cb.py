# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks OCFS2's cluster stack o2cb for problems that its own tools do not report."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.schema.mounts import mounts_of_type
from ctdbpy.config.schema.nodes import ConfiguredNode
from ctdbpy.config.services import o2cb
from ctdbpy.config.services.o2cb import StackCluster, StackNode
from ctdbpy.diagnosis.checks.findings import Finding, finding
from ctdbpy.diagnosis.checks.multipath import DiskStall, disk_stalls, shared_disks
from ctdbpy.diagnosis.checks.network import firewall_problems
from ctdbpy.diagnosis.checks.programs import read_or_empty
from ctdbpy.errors import ConfigError
from ctdbpy.servers.storage.ocfs2 import o2cb as kernel

_KERNEL: Final = Path("/proc/sys/kernel")
_FSTAB: Final = Path("/etc/fstab")
_FOREVER: Final = float("inf")
_REPAIR: Final = "'ctdbctl o2cb configure' fixes it"


def threshold_notes(threshold: int, disks: Iterable[DiskStall]) -> Iterator[str]:
    """Disks that may stall for longer than this threshold allows."""
    limit_s = o2cb.timeout_for(threshold)
    for disk in disks:
        if disk.bounded_s >= limit_s:
            yield (
                f"disk {disk.disk} may be silent for {disk.bounded_s:g} s while a path is repaired "
                f"({disk.breakdown}), but this host resets itself after {limit_s} s: choose a heartbeat dead "
                f"threshold of at least {o2cb.threshold_for(disk.bounded_s)}, or shorten the timeouts of "
                "iSCSI and multipath"
            )
        if disk.queue_s == _FOREVER:
            yield (
                f"disk {disk.disk} never reports that its last path is lost (queue_if_no_path, or a "
                f"replacement_timeout below 0): this host then resets itself after {limit_s} s"
            )


def link_note(count: int) -> str:
    """What a broken link between two nodes does, "" if there is one node only."""
    if count < 2:
        return ""
    if count == 2:
        return "if the link between the two nodes breaks, the one with the higher number resets itself"
    return (
        f"if only the link between two of the {count} nodes breaks, both still reach enough others: no node "
        "resets itself, and file operations on all nodes hang until the link is back or one of the two is "
        "powered off. Give OCFS2 a bonded link; 'ctdbctl why' names a broken one"
    )


def panic_notes(sysctls: Path = _KERNEL) -> Iterator[str]:
    """A node that stops with a kernel panic has to reboot by itself."""
    recommended = {
        "panic": ("after a panic this host stays down", 30),
        "panic_on_oops": ("after an oops it may hang", 1),
    }
    missing = {}
    for name, (why, value) in recommended.items():
        if read_or_empty(sysctls / name).strip() == "0":
            missing[f"kernel.{name} = {value}"] = why
    if missing:
        lines = " and ".join(f"'{line}'" for line in missing)
        yield f"{', and '.join(missing.values())}: write {lines} to /etc/sysctl.d/ocfs2.conf"


def port_notes(cluster: StackCluster) -> Iterator[str]:
    """Rules of this host's firewall that block the other OCFS2 nodes."""
    own = own_node(cluster)
    if own is not None:
        yield from firewall_problems(
            own.port, own.address, [node.address for node in cluster.nodes], ("tcp",)
        )


def is_addable(node: StackNode, registered: Iterable[StackNode]) -> bool:
    """True if the kernel has no node with this number, name or address."""
    return not any(
        node.number == each.number or node.name == each.name or node.address == each.address
        for each in registered
    )


def kernel_notes(configured: Sequence[StackNode], registered: Sequence[StackNode]) -> Iterator[str]:
    """How the nodes of a cluster that is online differ from those in its file."""
    for node in configured:
        if is_addable(node, registered):
            yield f"the kernel lacks node '{node.name}', which cannot mount: run 'ctdbctl o2cb online' here"
    for node in registered:
        if node not in configured:
            yield (
                f"the kernel has node '{node.name}' with number {node.number} at {node.address}:{node.port}, "
                f"and {o2cb.CLUSTER_CONF} does not: to apply the file, unmount OCFS2 here, and run "
                "'ctdbctl o2cb offline' and 'ctdbctl o2cb online'"
            )


def own_node(cluster: StackCluster) -> StackNode | None:
    """The node that this host is, by its name."""
    host = socket.gethostname()
    return next((node for node in cluster.nodes if node.is_host(host)), None)


def devices() -> list[str]:
    """Devices with an OCFS2 file system that is mounted, or that /etc/fstab mounts."""
    found = {mount.source for mount in mounts_of_type("ocfs2")}
    lines = read_or_empty(_FSTAB).splitlines()
    for words in (line.split() for line in lines if not line.lstrip().startswith("#")):
        if len(words) > 2 and words[2] == "ocfs2":
            tag, equals, value = words[0].partition("=")
            device = f"/dev/disk/by-{tag.lower()}/{value.strip(chr(34))}" if equals else words[0]
            found.add(os.path.realpath(device))
    return sorted(found)


# -- for `config check` -------------------------------------------------------------------------------


def check_ocfs2(nodes: Iterable[ConfiguredNode]) -> Iterator[Finding]:
    """Check o2cb's files, if this host uses OCFS2 with it. nodes: those of the daemon's cluster."""
    path = o2cb.settings_file()
    try:
        settings = o2cb.read_settings(path)
    except ConfigError as failure:
        yield _invalid(str(failure))
        return
    on_boot = settings[o2cb.ENABLED] == "true"
    # A mount takes its stack from the disk, whatever the file says. The kernel runs only one stack at a time.
    uses_pacemaker = any("cluster_stack=pcmk" in each.options.split(",") for each in mounts_of_type("ocfs2"))
    if not on_boot and (uses_pacemaker or not devices()):
        return
    if settings[o2cb.STACK] != o2cb.OWN_STACK:
        return  # The other cluster manager knows the nodes.
    if not on_boot:
        yield _doubtful(
            f"{path}: {o2cb.ENABLED} is not 'true': OCFS2 cannot be mounted after a restart; {_REPAIR}"
        )
    yield from _check_timeouts(path, settings)
    try:
        clusters = {each.name: each for each in o2cb.read_clusters()}
    except ConfigError as failure:
        yield from (_invalid(line) for line in str(failure).splitlines())
        return
    name = settings[o2cb.CLUSTER]
    if name not in clusters:
        what = f"cluster '{name}'" if name else f"no cluster ({o2cb.CLUSTER} is empty)"
        yield _invalid(
            f"{path}: the host brings {what} online, and {o2cb.CLUSTER_CONF} does not define it; {_REPAIR}"
        )
        return
    yield from _check_nodes(clusters[name], [each for each in nodes if not each.deleted])
    if kernel.is_online(name):
        yield from (
            _doubtful(f"OCFS2: {text}") for text in kernel_notes(clusters[name].nodes, kernel.nodes(name))
        )


def _check_timeouts(path: Path, settings: o2cb.Settings) -> Iterator[Finding]:
    yield from (_invalid(f"{path}: {text}") for text in o2cb.setting_errors(settings))
    mounted = [os.stat(mount.mount_point).st_dev for mount in mounts_of_type("ocfs2")]
    disks = disk_stalls(mounted) if mounted else shared_disks()
    threshold = o2cb.effective_value(settings, o2cb.NUMERIC_SETTINGS[0])
    yield from (_doubtful(f"OCFS2: {text}") for text in threshold_notes(threshold, disks))
    yield from (_doubtful(f"OCFS2: {text}") for text in panic_notes())


def _check_nodes(cluster: StackCluster, nodes: list[ConfiguredNode]) -> Iterator[Finding]:
    yield from (_invalid(f"{o2cb.CLUSTER_CONF}:{text}") for text in o2cb.cluster_errors(cluster))
    own = own_node(cluster)
    where = f"{o2cb.CLUSTER_CONF}:{own.line if own else cluster.line}"
    if own is None:
        yield _invalid(
            f"{where}: no node has the name of this host, '{socket.gethostname().partition('.')[0]}': it "
            "cannot mount OCFS2"
        )
    elif not is_local_address(own.address):
        yield _invalid(
            f"{where}: node '{own.name}' has the address {own.address}, which this host does not have"
        )
    known = {each.name.lower() for each in cluster.nodes} | {each.address for each in cluster.nodes}
    for node in nodes:
        if node.address not in known and node.name.lower() not in known:
            title = f"node {node.pnn} ({node.name or node.address})"
            yield _doubtful(
                f"{where}: {title} of this cluster is not an OCFS2 node: it cannot mount the file system"
            )
    yield from (_invalid(f"OCFS2: {text}") for text in port_notes(cluster))


def _invalid(problem: str) -> Finding:
    return finding(codes.O2CB_INVALID(problem=problem))


def _doubtful(problem: str) -> Finding:
    return finding(codes.O2CB_DOUBTFUL(problem=problem))

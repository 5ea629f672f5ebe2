# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds out whether a cluster needs the tunable PauseTolerance, for `config check` and `cluster init`."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ctdbpy.admin.checks.programs import read_or_empty
from ctdbpy.config.configuration import Configuration
from ctdbpy.config.importer import keepalive_tolerance_s
from ctdbpy.config.schema.fence_devices import FenceKind
from ctdbpy.wire.timeouts import extended

#: Failover after the loss of a host takes this much longer. For comparison: ctdbd takes 25 s.
PROPOSED_TOLERANCE_S: Final = 10
#: A heartbeat timeout below this means that the cluster was not tuned for pauses.
_SHORT_TIMEOUT_MS: Final = 2000

_HYPERVISOR_FLAG: Final = re.compile(r"^flags\s*:.* hypervisor\b", re.MULTILINE)
#: Only x86 has that flag. Elsewhere the firmware names the product.
_VIRTUAL_PRODUCT: Final = re.compile("virtual|vmware|kvm|qemu", re.IGNORECASE)
_BOND: Final = re.compile(r"^DEVTYPE=(bond|team)$", re.MULTILINE)


def pause_causes(interface: str, root: Path = Path("/")) -> list[str]:
    """Why this host is likely to be paused or cut off for a moment. interface: its private one, or ""."""
    causes = []
    if _HYPERVISOR_FLAG.search(read_or_empty(root / "proc/cpuinfo")) or _VIRTUAL_PRODUCT.search(
        read_or_empty(root / "sys/class/dmi/id/product_name")
    ):
        causes.append("this host is a virtual machine, which snapshots and migrations pause")
    if interface and _is_on_bond(root / "sys/class/net" / interface):
        causes.append(f"the private interface '{interface}' uses a bond, which is silent while it fails over")
    return causes


def pause_warnings(configuration: Configuration, interface: str) -> Iterator[str]:
    """Warn if short pauses are likely or costly, unless an administrator has decided about them."""
    file, tunables = configuration.cluster, extended(configuration.tunables)
    silence_ms = tunables.heartbeat_interval * tunables.heartbeat_limit
    is_decided = tunables.pause_tolerance or (file is not None and "PauseTolerance" in dict(file.tunables))
    if is_decided or silence_ms >= _SHORT_TIMEOUT_MS or sum(not n.deleted for n in configuration.nodes) < 2:
        return
    # In test mode, all nodes are processes on one host.
    causes = [] if configuration.paths.test_mode else pause_causes(interface)
    kinds = {each.kind for _pnn, levels in configuration.fences for level in levels for each in level}
    if kinds - {FenceKind.DISK, FenceKind.STORAGE}:
        causes.append("fencing powers a lost host off")
    if FenceKind.STORAGE in kinds:
        causes.append("the file system evicts a lost host")
    if ctdbd_s := keepalive_tolerance_s(configuration.tunables):
        causes.append(f"KeepaliveInterval and KeepaliveLimit ask for {ctdbd_s} s, but heartbeats decide")
    if not causes:
        return
    seconds = ctdbd_s or PROPOSED_TOLERANCE_S
    repair = (
        f"run 'ctdbctl config set PauseTolerance {seconds}s', or set it to 0 to keep the fast failover"
        if file is not None
        else f"add 'PauseTolerance={seconds}' to '{configuration.paths.tunables}' on all nodes"
    )
    yield f"a node counts as lost after {silence_ms / 1000:g} s of silence: {'; '.join(causes)}; {repair}"


def _is_on_bond(interface: Path) -> bool:
    """True for a bond, and for a VLAN or a bridge above one."""
    is_bond = _BOND.search(read_or_empty(interface / "uevent")) is not None
    return is_bond or any(map(_is_on_bond, interface.glob("lower_*")))

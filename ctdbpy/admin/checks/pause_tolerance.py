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

#: Failover after the loss of a host takes this much longer. For comparison: ctdbd takes 25 s.
PROPOSED_TOLERANCE_S: Final = 10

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


def pause_warnings(configuration: Configuration) -> Iterator[str]:
    """Warn if ctdbd's keepalive tunables ask for more patience than the heartbeats have."""
    seconds, tolerance_s = (
        keepalive_tolerance_s(configuration.tunables),
        configuration.tunables.pause_tolerance,
    )
    if seconds <= tolerance_s or sum(not node.deleted for node in configuration.nodes) < 2:
        return
    repair = (
        f"run 'ctdbctl config set PauseTolerance {seconds}s'"
        if configuration.cluster is not None
        else f"add 'PauseTolerance={seconds}' to '{configuration.paths.tunables}' on all nodes"
    )
    yield (
        f"a node counts as lost after a pause of {tolerance_s} s: KeepaliveInterval and KeepaliveLimit ask "
        f"for {seconds} s, but heartbeats decide; {repair}"
    )


def _is_on_bond(interface: Path) -> bool:
    """True for a bond, and for a VLAN or a bridge above one."""
    is_bond = _BOND.search(read_or_empty(interface / "uevent")) is not None
    return is_bond or any(map(_is_on_bond, interface.glob("lower_*")))

# SPDX-License-Identifier: GPL-3.0-or-later
"""Fence devices, as written in cluster.yaml.

Source: docs/reference/fencing.md.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Final

#: Timeout for a device, in seconds, if the file sets none.
TIMEOUT_S: Final = 20
#: The same for the shared disk. A node that runs answers within two seconds.
DISK_TIMEOUT_S: Final = 5
#: The same for an agent. Agents have their own timeouts, but wait up to 150 s for a cloud host to stop.
AGENT_TIMEOUT_S: Final = 180
#: The least that a device gets if several levels share TIMEOUT_S.
_SHARE_MIN_S: Final = 5
#: These agents remove a node's SCSI reservation key, and the node has to register it again at each start.
_NEED_UNFENCING: Final = ("fence_scsi", "fence_mpath")
#: Agents for the BMC of one host. They fence that host, whatever name they get.
BMC_AGENTS: Final = re.compile(r"fence_(ipmilan(plus)?|idrac|ilo\d?(_ssh|_mp)?|imm|redfish|amt(_ws)?|rs[ab])")
#: Other agents whose "off" is about the node, wherever it runs: for controllers, PDUs and managers of virtual
#: machines. fence_pve is one of them if it searches all hosts.
_TRUSTED_AGENTS: Final = re.compile(
    r"fence_(drac5?|bladecenter|hpblade|cisco_ucs|apc(_snmp)?|(eaton|tripplite)_snmp|emerson|ipdu|raritan(_px3)?|wti"
    r"|vmware_rest|rhevm)"
)
#: This command says "off" only if Pacemaker has fenced the node since its last heartbeat.
WAIT_PROGRAM: Final = "ctdb_wait_for_pacemaker"
#: These agents ask a single hypervisor host, which also says "off" after a live migration.
SINGLE_HOST_AGENTS: Final = ("fence_virsh", "fence_vbox", "fence_virt", "fence_xvm")


class FenceKind(Enum):
    """Kinds of fence devices. The value is the key in cluster.yaml.

    IPMI     the BMC of a host, built in
    SNMP     a switched PDU, built in
    AGENT    a program of the package fence-agents
    COMMAND  a program of the administrator's own
    DISK     the node itself, which is asked by the disk heartbeat to give up its records and addresses
    STORAGE  a storage driver that evicts the node. It has no key: it is the device of nodes without one
    DLM      the storage driver that waits until DLM has a node fenced. It has no key, and no other beside it
    """

    IPMI = "ipmi"
    SNMP = "snmp"
    AGENT = "agent"
    COMMAND = "command"
    DISK = "disk"
    STORAGE = "storage"
    DLM = "dlm"

    @property
    def is_built_in(self) -> bool:
        """True if no program has to be started."""
        return self in (FenceKind.IPMI, FenceKind.SNMP)

    @property
    def timeout_s(self) -> int:
        """Timeout for a device of this kind if the file sets none."""
        return {FenceKind.DISK: DISK_TIMEOUT_S, FenceKind.AGENT: AGENT_TIMEOUT_S}.get(self, TIMEOUT_S)


@dataclass(frozen=True, slots=True)
class FenceDevice:
    """One device for one node.

    target: address of a BMC or PDU, name of an agent, or a command.
    secrets: option -> file with its value.
    delay_s: wait this long before the device is used.
    trust_status: as the administrator has set it; None if the kind of device decides (`is_trusted`).
    is_last_resort: it is the eviction that `fence by eviction` adds to a node's own devices.
    """

    kind: FenceKind
    target: str
    options: tuple[tuple[str, str], ...] = ()
    secrets: tuple[tuple[str, str], ...] = ()
    delay_s: int = 0
    timeout_s: int = TIMEOUT_S
    line: int = field(default=0, compare=False)
    name: str = field(default="", compare=False)
    trust_status: bool | None = None
    is_last_resort: bool = False
    #: The file sets `timeout`, if only to the default.
    has_timeout: bool = field(default=False, compare=False)

    @property
    def agent(self) -> str:
        """The name of its agent without a directory, "" for other kinds."""
        return self.target.rpartition("/")[2] if self.kind is FenceKind.AGENT else ""

    @property
    def is_trusted(self) -> bool:
        """True if its status "off" proves that the node is off, so that a failover need not wait."""
        if self.trust_status is not None:
            return self.trust_status
        if self.kind is FenceKind.COMMAND:
            return self.runs_program(WAIT_PROGRAM) and ("status", "no") not in self.options
        if self.agent == "fence_pve":
            return dict(self.options).get("pve_node_auto", "").lower() in ("1", "yes", "on", "true")
        return self.kind.is_built_in or any(
            each.fullmatch(self.agent) for each in (BMC_AGENTS, _TRUSTED_AGENTS)
        )

    @property
    def title(self) -> str:
        """Its name in messages. Arguments of a command may be secret, so they are left out."""
        if self.name:
            return self.name
        options = dict(self.options)
        match self.kind:
            case FenceKind.AGENT:
                plug = options.get("plug") or options.get("port") or options.get("ip", "")
                return f"{self.target} {plug}".rstrip()
            case FenceKind.COMMAND:
                return self.target.split()[0]
            case FenceKind.SNMP:
                return f"snmp {self.target} outlet {options['outlet']}"
            case FenceKind.IPMI:
                return f"ipmi {self.target}"
            case FenceKind.DISK:
                return "the shared disk"
            case FenceKind.STORAGE | FenceKind.DLM:
                return self.target

    @property
    def controls_power(self) -> bool:
        """False if it only acts on the storage, or waits for Pacemaker."""
        is_passive = self.kind in (FenceKind.DISK, FenceKind.STORAGE, FenceKind.DLM)
        return not (is_passive or self.runs_program(WAIT_PROGRAM))

    def runs_program(self, name: str) -> bool:
        """True if it is a command, and its program has this name."""
        return self.kind is FenceKind.COMMAND and self.target.split()[0].rpartition("/")[2] == name

    @property
    def why_unsupported(self) -> str:
        """Why the cluster cannot rely on this device, "" if it can."""
        if self.agent in _NEED_UNFENCING:
            return (
                "it needs unfencing before the cluster file system is mounted, which ctdbpyd does not do; "
                "use a power fencing device, or let Pacemaker fence"
            )
        return ""


#: Devices in the order in which they are tried. Those of one level are used together, and all have to
#: succeed: a host with two power supplies is off when both of its outlets are.
FenceLevels = tuple[tuple[FenceDevice, ...], ...]


@dataclass(frozen=True, slots=True)
class PduModel:
    """The SNMP interface of a PDU: `status` and `control` are object identifiers with {outlet} in them."""

    status: str
    control: str
    is_off: int
    turn_off: int
    turn_on: int


#: Source: the manufacturers' MIBs PowerNet-MIB (apc) and TRIPPLITE-PRODUCTS.
PDU_MODELS: Final = {
    "apc": PduModel(
        "1.3.6.1.4.1.318.1.1.12.3.5.1.1.4.{outlet}", "1.3.6.1.4.1.318.1.1.12.3.3.1.1.4.{outlet}", 2, 2, 1
    ),
    "apc-masterswitch": PduModel(
        "1.3.6.1.4.1.318.1.1.4.4.2.1.3.{outlet}", "1.3.6.1.4.1.318.1.1.4.4.2.1.3.{outlet}", 2, 2, 1
    ),
    "tripplite": PduModel(
        "1.3.6.1.4.1.850.10.2.3.5.1.2.1.{outlet}", "1.3.6.1.4.1.850.10.2.3.5.1.4.1.{outlet}", 1, 1, 2
    ),
    "tripplite-lx": PduModel(
        "1.3.6.1.4.1.850.1.1.3.2.3.3.1.1.4.1.{outlet}",
        "1.3.6.1.4.1.850.1.1.3.2.3.3.1.1.6.1.{outlet}",
        1,
        1,
        2,
    ),
}


def shortened_for_eviction(levels: FenceLevels) -> FenceLevels:
    """If an eviction is the last resort, the levels before it share TIMEOUT_S. Configured timeouts stay."""
    *own, last = levels
    if not (own and last[0].is_last_resort):
        return levels
    share_s = max(TIMEOUT_S // len(own), _SHARE_MIN_S)

    def shorten(device: FenceDevice) -> FenceDevice:
        is_set = device.has_timeout or device.timeout_s != device.kind.timeout_s
        return device if is_set else replace(device, timeout_s=min(device.timeout_s, share_s))

    return (*(tuple(map(shorten, level)) for level in own), last)


def format_device(device: FenceDevice) -> str:
    """Everything about a device on one line, to compare and to show it. Secrets are in files."""
    words = [device.kind.value, device.target]
    words += [f"{name}={value}" for name, value in device.options]
    words += [f"{name} from {file}" for name, file in device.secrets]
    if device.trust_status is not None:
        words.append(f"trust status {'yes' if device.trust_status else 'no'}")
    if device.delay_s:
        words.append(f"delay {device.delay_s} s")
    return " ".join((*words, f"timeout {device.timeout_s} s"))


def format_levels(levels: FenceLevels) -> str:
    """All devices of a node on one line."""
    return "; ".join(" and ".join(map(format_device, level)) for level in levels)

# SPDX-License-Identifier: GPL-3.0-or-later
"""The table of everyday events. Tests, the soak and the manual refer to its names, so they do not change."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, Flag, auto
from typing import Final

from ctdbpy.lab.bed import Bed
from ctdbpy.lab.everyday import administration, directories, host, network, storage
from ctdbpy.lab.everyday.scene import Scene
from ctdbpy.lab.stack.storage import CephFs


class Need(Flag):
    """What a bed must have for an event."""

    NOTHING = 0
    BOOTED = auto()
    CTDBPY = auto()
    NFS = auto()
    CEPH = auto()
    DOMAIN = auto()
    LOCAL_USERS = auto()
    #: The nodes mount the cluster file system.
    MOUNT = auto()
    #: Three nodes or more.
    MAJORITY = auto()
    #: The nodes share the machine's kernel. Others see no carrier, and the lab does not see their processes.
    CONTAINERS = auto()


class InSoak(Enum):
    """When the soak draws an event."""

    #: In bursts of everyday events, and among faults.
    ALWAYS = auto()
    #: Only in the former: it is a short form of one of the faults, or a reboot would leave it half undone.
    ALONE = auto()
    #: Clients rightly get errors.
    NEVER = auto()


@dataclass(frozen=True, slots=True)
class Allowance:
    """Why an event may end sessions: those of the node that it hits, or those of all nodes."""

    reason: str
    is_for_all_nodes: bool = False


@dataclass(frozen=True, slots=True)
class Event:
    """A row. `cause` raises `LabError` or `OSError` unless the event has really happened."""

    name: str
    cause: Callable[[Scene], None]
    needs: Need = Need.NOTHING
    in_soak: InSoak = InSoak.ALONE
    allowance: Allowance | None = None
    #: No node can write for 30 s or more.
    stalls_storage: bool = False


_ALWAYS: Final = InSoak.ALWAYS
_ROWS: Final = (
    Event("carrier-blip", network.carrier_blip, Need.CONTAINERS, _ALWAYS),
    Event("public-silence", network.public_silence),
    Event("public-switch-restart", network.public_switch_restart, Need.CONTAINERS, _ALWAYS),
    Event("private-switch-restart", network.private_switch_restart, Need.CONTAINERS, _ALWAYS),
    Event("private-port-flaps", network.private_port_flaps, Need.CONTAINERS),
    Event("link-blip", network.link_blip),
    Event("packet-loss", network.packet_loss),
    Event("nodes-isolated", network.nodes_isolated, Need.MAJORITY),
    Event("port-isolation", network.port_isolation),
    Event("backup-traffic", network.backup_traffic),
    Event("network-restart", network.network_restart, in_soak=_ALWAYS),
    Event("networkd-restart", network.networkd_restart, Need.BOOTED),
    Event("networkd-reconfigure", network.networkd_reconfigure, Need.BOOTED),
    Event("rules-removed", network.rules_removed, Need.CTDBPY, _ALWAYS),
    Event("address-removed", network.address_removed, in_soak=_ALWAYS),
    Event("vlan-added", network.vlan_added, Need.CTDBPY | Need.CONTAINERS),
    Event("firewall-reload", network.firewall_reload, Need.BOOTED),
    Event("firewall-restart", network.firewall_restart, Need.BOOTED),
    Event("firewall-flush", network.firewall_flush, in_soak=_ALWAYS),
    Event("ping-dropped", network.ping_dropped, in_soak=_ALWAYS),
    Event("host-pause", host.host_pause),
    Event("repeated-pauses", host.repeated_pauses),
    Event("all-hosts-pause", host.all_hosts_pause, in_soak=_ALWAYS),
    Event("daemon-stall", host.daemon_stall, Need.CONTAINERS),
    Event("smbd-stall", host.smbd_stall),
    Event("nfs-server-stall", host.nfs_server_stall, Need.NFS),
    Event("cpu-shortage", host.cpu_shortage, Need.BOOTED | Need.CONTAINERS),
    Event("clock-jump", host.clock_jump),
    Event("systemd-reexec", host.systemd_reexec, Need.BOOTED),
    Event("slow-disk", host.slow_disk),
    Event("log-rotation", host.log_rotation, Need.BOOTED),
    Event("full-log-disk", host.full_log_disk, Need.BOOTED | Need.CONTAINERS),
    Event("log-rotation-on-full-disk", host.log_rotation_on_full_disk, Need.BOOTED | Need.CONTAINERS),
    Event("full-database-disk", host.full_database_disk, Need.CONTAINERS),
    Event("share-add", administration.share_add, Need.MOUNT, _ALWAYS),
    Event("share-set", administration.share_set, Need.CTDBPY, _ALWAYS),
    Event("share-allow", administration.share_allow, Need.CTDBPY),
    Event("forced-share-allow", administration.forced_share_allow, Need.CTDBPY),
    Event("export-added", administration.export_added, Need.NFS),
    Event("apply-again", administration.apply_again, Need.CTDBPY),
    Event("user-add", administration.user_add, Need.CTDBPY | Need.LOCAL_USERS),
    Event("useradd", administration.useradd, Need.LOCAL_USERS),
    Event("servers-reload", administration.servers_reload, Need.BOOTED | Need.NFS),
    Event("database-backup", administration.database_backup, in_soak=_ALWAYS),
    Event("forced-recovery", administration.forced_recovery, in_soak=_ALWAYS),
    Event("unknown-parameter", administration.unknown_parameter, in_soak=_ALWAYS),
    Event("broken-smb-conf", administration.broken_smb_conf),
    Event("slow-monitor", administration.slow_monitor, Need.MOUNT),
    Event("failing-monitor", administration.failing_monitor, Need.MOUNT),
    Event("slow-takeip", administration.slow_takeip, Need.CTDBPY | Need.MOUNT),
    Event("dns-away", directories.dns_away, Need.LOCAL_USERS, _ALWAYS),
    Event("ldap-away", directories.ldap_away, Need.BOOTED | Need.LOCAL_USERS),
    Event("controller-away", directories.controller_away, Need.DOMAIN),
    Event("osd-pause", storage.osd_pause, Need.CEPH, stalls_storage=True),
    Event("mds-pause", storage.mds_pause, Need.CEPH, stalls_storage=True),
    Event("mds-restart", storage.mds_restart, Need.CEPH),
    Event("storage-blip", storage.storage_blip, Need.CEPH),
    Event("full-share", storage.full_share, Need.CEPH | Need.MOUNT | Need.CTDBPY, InSoak.NEVER),
    Event("fstab-stale", storage.fstab_stale, in_soak=_ALWAYS),
    Event("fstab-automount", storage.fstab_automount, in_soak=_ALWAYS),
    Event("share-renamed", storage.share_renamed, Need.MOUNT),
    Event("share-unmounted", storage.share_unmounted, Need.MOUNT),
    Event("share-read-only", storage.share_read_only, Need.MOUNT),
    Event("remount-in-turn", storage.remount_in_turn, Need.MOUNT),
    Event(
        "full-run",
        host.full_run,
        Need.BOOTED,
        InSoak.NEVER,
        Allowance("the smbd of one node admits no new client; under ctdbd its sessions end, too"),
    ),
    Event(
        "share-hangs",
        storage.share_hangs,
        Need.MOUNT | Need.CONTAINERS,
        InSoak.NEVER,
        Allowance("a part stays broken on one node, and the others serve more"),
    ),
    Event(
        "restart-with-read-only-share",
        storage.restart_with_read_only_share,
        Need.MOUNT,
        InSoak.NEVER,
        Allowance("the restart stops all servers, under ctdbd too", is_for_all_nodes=True),
    ),
)
EVENTS: Final = {each.name: each for each in _ROWS}


def possible_events(bed: Bed) -> list[Event]:
    """Return the events that a bed can have."""
    is_met = {
        Need.BOOTED: bed.lab.layout.booted,
        Need.CTDBPY: bed.flavour == "ctdbpy",
        Need.NFS: "nfs" in bed.services,
        Need.CEPH: isinstance(bed.storage, CephFs),
        Need.DOMAIN: bed.spec.domain,
        Need.LOCAL_USERS: not bed.spec.domain,
        Need.MOUNT: not bed.storage.share_parameters,
        Need.MAJORITY: bed.spec.nodes > 2,
        Need.CONTAINERS: not bed.lab.layout.kernel,
    }
    return [event for event in _ROWS if all(is_met[need] for need in event.needs)]

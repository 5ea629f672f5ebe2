# SPDX-License-Identifier: GPL-3.0-or-later
"""The settings and releases of NFS-Ganesha that harm clients in a cluster."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.servers.facts.nfs_servers import GLUSTER_CRASHES
from ctdbpy.servers.nfs.servers.ganesha_configuration import GaneshaConfiguration

#: Release 15.13 ignores Enable_NFSACL, and its GETACL replies are too short. So this hides the program under
#: a number from RPC's range for local use.
WITHOUT_NFSACL: Final = "NFSACL_Program = 536871139"
#: Their FSAL GLUSTER crashes when it frees a file's handle, which without the cache of directories it does at
#: the second lookup. Source: handle_release() in FSAL_GLUSTER/handle.c, and the issues 989, 1222 and 1331.
CRASHING_ON_GLUSTER: Final = (5, 6)
_MOVES: Final = "NFSv4 clients lose their locks when an address moves"


def ceph_exports_max(major_version: int) -> int:
    """How many exports this release can have with the FSAL CEPH; 0 if it needs no limit of its own.

    These releases start a client of Ceph for each export, with 15 threads and 11 descriptors, and each one
    takes longer than the last. Source: create_export() in FSAL_CEPH/main.c of 4.3 and 6.2.
    """
    return 100 if 0 < major_version <= 6 else 0


def of_settings(configuration: GaneshaConfiguration, *, is_forwarding: bool) -> Iterator[Condition]:
    """is_forwarding: 61.nlm-forward is enabled."""
    if configuration.serves_v4:
        yield from _of_v4(configuration)
    if configuration.is_on("Graceless"):
        yield _loses(
            "Graceless",
            "clients cannot reclaim their locks without a grace period",
            "set 'Graceless = false'",
        )
    # glusterfs_lock_op2: 4.3 closes the file of an NFSv4 lock at once; 6.5 and 9.14 ignore a denial.
    if configuration.uses_fsal("GLUSTER", 4):
        yield _loses(
            "Protocols",
            "with the FSAL GLUSTER, NFSv4 clients of two nodes can get the same lock",
            "set 'Protocols = 3' for exports whose clients need locks, and enable 61.nlm-forward",
        )
    has_fsal = configuration.uses_fsal("CEPH", 3) or configuration.uses_fsal("GLUSTER", 3)
    if has_fsal and not (is_forwarding or configuration.is_off("Enable_NLM")):
        yield _loses(
            "61.nlm-forward",
            "when a node is lost, a client of another node can get its clients' NFSv3 locks",
            "enable 61.nlm-forward on all nodes",
        )
    if configuration.supports_takeover and not configuration.value("Grace_Period"):
        yield codes.SETTING_DOUBTFUL(
            problem="NFSv4 clients wait 90 s for new opens and locks after an address moves: "
            "set 'Grace_Period = 5' in the block NFSv4 on all nodes; "
            "the cluster extends it while clients are missing"
        )


def of_release(configuration: GaneshaConfiguration, major_version: int) -> Iterator[Condition]:
    """The known faults of a release that this configuration meets."""
    if (
        any(configuration.uses_fsal("GLUSTER", each) for each in (3, 4))
        and major_version in CRASHING_ON_GLUSTER
    ):
        yield GLUSTER_CRASHES
    if configuration.uses_fsal("GLUSTER", 3) and major_version >= 6:
        yield codes.NFS_SERVER_FAULTY(
            fault="GlusterFS locks",
            problem="the FSAL GLUSTER of this NFS-Ganesha grants locks that GlusterFS denies",
            fix="it needs 61.nlm-forward, and SMB clients must not lock the same files",
        )
    # Source: nfs-ganesha/ntirpc issue 326. Debian 13 has a library with this fault.
    if not configuration.is_off("Enable_UDP") and major_version == 6:
        yield codes.NFS_SERVER_FAULTY(
            fault="UDP",
            problem="NFS-Ganesha 6 answers one UDP call, then keeps a CPU busy; 'mount' for NFSv3 "
            "makes such a call",
            fix="set 'Enable_UDP = false' in the block NFS_CORE_PARAM on all nodes",
        )
    if not configuration.value("NFSACL_Program") and major_version >= 15:
        yield codes.NFS_SERVER_FAULTY(
            fault="NFSACL",
            problem="NFS-Ganesha 15.13 sends invalid NFSACL replies, so Linux clients cannot create files "
            "by NFSv3",
            fix=f"set '{WITHOUT_NFSACL}' in the block NFS_CORE_PARAM on all nodes",
        )


def can_list_host_names(major_version: int) -> bool:
    """Whether a release is known to survive listing the clients of an export that has a host name.

    Source: `add_client` of 15.13 leaves such a client without the text that `client_of_export` and the MOUNT
    call EXPORT send. 9.14 still makes that text from the address.
    """
    return 0 < major_version <= 9


def leaks_listed_clients(major_version: int) -> bool:
    """Whether a release may lose 144 bytes for each address or network that DisplayExport lists.

    Source: `client_of_export` of 4.3 and 6.2 never frees the result of `cidr_to_str`. 15.13 loses nothing.
    """
    return major_version < 15


def _of_v4(configuration: GaneshaConfiguration) -> Iterator[Condition]:
    if (backend := configuration.value("RecoveryBackend", "fs").lower()) != "fs":
        problem = f"{_MOVES}: with RecoveryBackend = {backend} no clients are taken over"
        yield _loses("RecoveryBackend", problem, "set 'RecoveryBackend = fs'")
    elif not configuration.supports_takeover:
        problem = f"{_MOVES}: records by address are not passed on"
        yield _loses("RecoveryBackendIPBased", problem, "set 'RecoveryBackendIPBased = false'")
    if not configuration.value("Server_Scope"):
        yield _loses(
            "Server_Scope",
            f"{_MOVES}: clients take the nodes for unrelated servers",
            "set the same 'Server_Scope = \"NAME\"' in the block NFSv4 on all nodes",
        )


def _loses(setting: str, problem: str, fix: str) -> Condition:
    return codes.NFS_SETTING_LOSES_LOCKS(setting=setting, problem=problem, fix=fix)

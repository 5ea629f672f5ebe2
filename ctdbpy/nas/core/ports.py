# SPDX-License-Identifier: GPL-3.0-or-later
"""All that a run of the reconciler can do to its node. `nas.hosts` does it; the simulator has models.

Methods raise ServiceError or OSError if a server or the file system refuses. They raise CheckError if the
node's own tools fail, and a subclass of ClientError if its daemon does. Those two say nothing about an entry.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import NotRequired, Protocol, TypedDict

from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.nas.access.model.smb import SmbShare
from ctdbpy.nas.core.needs import Needs
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.steps import Step
from ctdbpy.nas.core.value import Fields
from ctdbpy.servers.facts.locations import DirectLocation
from ctdbpy.servers.nfs import export_table
from ctdbpy.servers.smb.smb_conf import SambaConfiguration

#: By name, the parameters of each section of Samba's configuration.
Sections = Mapping[str, Mapping[str, str]]


class Unloadable(CheckError):
    """Samba has read its configuration, and rejects it as a whole."""


class Unstorable(ServiceError):
    """The registry cannot have a name or a value."""


class Applied(TypedDict):
    """What this node has last applied of an entry.

    Attributes:
        changed: What the node had to change for that, if a rollback has to know.
        is_pending: The node has only begun, so its host may have all of it, a part, or nothing.
    """

    revision: int
    wanted: Fields
    changed: NotRequired[str]
    is_pending: NotRequired[bool]


@dataclass(frozen=True, slots=True)
class Drift:
    """A change by hand that the node has undone in an account.

    Attributes:
        how: Completes the sentence "the account was …".
        command: Makes the same change on all nodes.
    """

    key: str
    account: str
    how: str
    command: str


class Cluster(Protocol):
    """The node's daemon, and the database of the document."""

    @property
    def pnn(self) -> int:
        """This node's number."""

    def active(self) -> list[int]:
        """The nodes that are in service."""

    def is_leader(self) -> bool:
        """Whether this node is the leader."""

    def has_other_nodes(self) -> bool:
        """Whether this node is not the only one that is configured."""

    def has_nodes_without(self, feature: str) -> bool:
        """Whether a connected node runs a release that lacks this feature of `wire.profiles`."""

    def read(self) -> DesiredState:
        """The document as it is now."""

    def transaction(self) -> AbstractContextManager[DesiredState]:
        """Commit the block's changes of the document, settle it, and wake the nodes if they have work."""

    def locked(self) -> AbstractContextManager[None]:
        """Exclude the other nodes, which share Samba's databases and perhaps smb.conf. Not reentrant."""


class Disk(Protocol):
    """The node's own files that outlast a boot."""

    def read_applied(self) -> dict[str, Applied]:
        """By key, what the node has applied."""

    def write_applied(self, applied: Mapping[str, Applied]) -> None:
        """Replace that, durably."""

    def write_needs(self, needs: Needs) -> None:
        """Tell backups and health checks what the entries need."""

    def write_receivers(self, names: Collection[str]) -> None:
        """Copy the URLs of these receivers of alerts from the cluster, and watch for them."""


class Storage(Protocol):
    """The cluster file system. Any call may hang."""

    def mount_point(self, path: str) -> str:
        """The mount point at or above a path. Raises if clients must not get that path."""

    def carry_out(self, step: Step, key: str, document: DesiredState) -> None:
        """Do one step for the entry with this key."""

    def store_quota(self, place: str | DirectLocation, quota: int) -> None:
        """Limit a directory to so many bytes. 0 lifts the limit."""


class Scripts(Protocol):
    """The event scripts, which start and stop the servers."""

    def is_enabled(self, script: str) -> bool:
        """Whether the daemon runs this script."""

    def is_skipped(self, script: str) -> bool:
        """Whether this node's administrator has exempted it from a service."""

    def missing_package(self, script: str) -> str:
        """What has to be installed on this host for a script, or ""."""

    def has_public_addresses(self) -> bool:
        """Whether clients can be sent to this node."""

    def was_set_up(self, script: str) -> bool:
        """Whether this node has ever served the cluster's entries with a script."""

    def enable(self, script: str, document: DesiredState) -> None:
        """Prepare a server, enable its script, and start it unless the daemon is about to. All or nothing."""

    def disable(self, script: str) -> None:
        """Disable a script, and stop its server."""

    def take_back(self, script: str) -> None:
        """Like `disable`, but also undo how `enable` has prepared the host."""


class Registry(Protocol):
    """Samba's configuration in registry.tdb. This works also while Samba rejects that configuration."""

    def read(self) -> Sections:
        """All sections. "global" is always there."""

    def update(self, changes: Mapping[str, Mapping[str, str | None]]) -> None:
        """Create sections, or set some of their parameters. None deletes one. Raises Unstorable."""

    def delete(self, name: str) -> None:
        """Delete a section."""


class Samba(Protocol):
    """The shares of this node's smbd."""

    def load(self) -> SambaConfiguration:
        """The configuration that a new client would get. Raises Unloadable."""

    def last_loaded(self) -> SambaConfiguration | None:
        """The last result of `load` since the daemon's start."""

    def reload(
        self, stamp: str, *, closed: Sequence[str], restricted: Sequence[tuple[SmbShare, SmbShare]]
    ) -> None:
        """Have smbd read its shares, and remember the stamp.

        All clients of the closed shares are disconnected, and of the restricted ones those who lose a right.
        restricted: each share with its old and its new settings.
        """

    def has_strict_readers(self, readers: Mapping[str, Sequence[str]]) -> bool:
        """Whether these shares, by name in lower case, have a Deny for just these users."""

    def set_strict_readers(self, readers: Mapping[str, Sequence[str]]) -> None:
        """Make that so."""

    def reloaded_stamp(self) -> str:
        """The stamp of the last `reload` since the daemon's start, or ""."""

    def disconnect_all(self) -> None:
        """Restart smbd, if it runs."""

    def retire_sections(self, identities: Collection[str]) -> None:
        """Turn these sections of smb.conf and its includes into comments."""

    def update_placeholders(self) -> list[str]:
        """Keep smb.conf's placeholders for adopted shares as they are needed. Returns warnings."""


class Handles(Protocol):
    """Samba's settings for open files that survive a failover."""

    def check_continuous(self, share: str, *, is_on: bool, durable: bool) -> str:
        """The kind of handles that a share can have. Raises if it can have none."""

    def set_continuous(self, share: str, *, is_on: bool, durable: bool) -> tuple[str, bool]:
        """Change a share's settings. Returns the kind of its handles, and whether any setting was missing."""

    def missing_settings(self, configuration: SambaConfiguration, share: str, *, durable: bool) -> list[str]:
        """What a share has lost of those settings."""

    def check_local_open_ids(self) -> None:
        """Raise if local open ids would be wrong here."""

    def set_local_open_ids(self, *, is_on: bool) -> None:
        """Change that setting, and restart smbd if needed."""


class Clustering(Protocol):
    """The lines that make smb.conf clustered, and Samba's daemons and databases on the way there and back."""

    def is_clustered(self) -> bool:
        """Whether smb.conf is clustered, by our lines or by the administrator's."""

    def is_ours(self) -> bool:
        """Whether our lines have made it so."""

    def add_lines(self, netbios_name: str, *, registry_globals: bool) -> bool:
        """Add what smb.conf lacks. Returns False if that is nothing."""

    def remove_lines(self) -> bool:
        """Undo the last `add_lines`. Returns False if there is none."""

    def runs_standalone(self) -> bool:
        """Whether an smbd runs that is no client of the daemon."""

    def runs_winbind(self) -> bool:
        """Whether winbindd runs."""

    def end_standalone(self) -> None:
        """Stop that smbd. If its script is enabled, start a clustered one."""

    def start_standalone(self, *, with_winbind: bool) -> None:
        """Start the daemons without their scripts, whose conditions may be the reason for a rollback."""

    def take_over(self, netbios_name: str, *, with_winbind: bool) -> None:
        """Make a stand-alone Samba clustered, with its databases. All or nothing."""

    def mirror_passwords(self) -> None:
        """Give the host's own Samba, from which the cluster has its passwords, the present ones."""

    def export_databases(self) -> None:
        """Replace the databases of the host's own Samba, which is stopped, with the cluster's."""

    def make_standalone(self) -> None:
        """Remove our lines, and have smb.conf use the host's own registry."""


class Nfs(Protocol):
    """This node's NFS server."""

    def hand_over(self, exports: list[export_table.Export]) -> None:
        """Give 60.nfs the exports. It applies them when it starts its server, and at each health check."""

    def load(self) -> dict[str, str]:
        """Apply them now, and read them back. Returns why the server refuses exports, by path."""

    def follow_accounts(self) -> None:
        """If the host's users or groups have changed, have the server look them up again."""


class Iscsi(Protocol):
    """This node's tgtds. Targets are given in the format of iscsi.yaml."""

    def check(self, declaration: str) -> None:
        """Raise unless this node has the targets' passwords, and they fit beside those made by hand."""

    def write(self, declaration: str | None) -> None:
        """Replace the file of the managed targets. None deletes it."""

    def load(self) -> None:
        """Have the tgtds follow that file."""

    def wait_served(self, target: str, files: set[str], sizes: Mapping[str, int]) -> None:
        """If this node has a target's address, wait until it serves these files, with these sizes."""


class Accounts(Protocol):
    """The host's users and groups, and their SMB passwords in the cluster."""

    def read(self) -> dict[str, str]:
        """The texts of passwd, group, shadow and gshadow, by name, as far as the host has them."""

    def editing(self) -> AbstractContextManager[dict[str, str]]:
        """Like `read`, under the host's lock. The block's changes are stored, one file after the other."""

    def with_password(self) -> Mapping[str, bool]:
        """The users who have an SMB password, in lower case, and whether each is enabled."""

    def set_enabled(self, name: str, *, is_enabled: bool) -> None:
        """Enable or disable a user who has an SMB password."""

    def delete_password(self, name: str) -> None:
        """Delete an SMB password. Samba can do this only while the host still has the account."""

    def end_sessions(self, uids: Collection[int], *, on_all_nodes: bool = False) -> None:
        """End the SMB connections of these users on this node, or on all, whatever release they run."""

    def note_drift(self, drift: list[Drift], document: DesiredState) -> None:
        """Have the status name these changes for a while, or until a command changes their accounts."""


class Log(Protocol):
    """The node's log."""

    def notice(self, message: str, /) -> None:
        """Log what the node has applied."""

    def warning(self, message: str, /) -> None:
        """Log what it has refused or rolled back."""


@dataclass(frozen=True, slots=True)
class Host:
    """One node, for one run."""

    cluster: Cluster
    disk: Disk
    storage: Storage
    scripts: Scripts
    registry: Registry
    samba: Samba
    handles: Handles
    clustering: Clustering
    nfs: Nfs
    iscsi: Iscsi
    accounts: Accounts
    log: Log

# SPDX-License-Identifier: GPL-3.0-or-later
"""The facts that each node publishes for the others, through `runtime.script_database`.

Nodes of other releases read and write the same records. So a field keeps its name and its form, and a new
field has a default that means "this node does not say".
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from ctdbpy.servers.facts.file_ids import FileIds

#: In `SambaFacts.users`, the name that stands for the group Domain Users. No user has such a name.
DOMAIN_USERS: Final = ":domain"
#: In `SambaFacts.users`, the ids of a user who has an SMB password, but whom the host does not know.
NO_ACCOUNT: Final = "no account"
#: The `MountSource.client` of a file system that no other host can see.
LOCAL: Final = "a local disk"


@dataclass(frozen=True, slots=True)
class NodeFacts:
    """What one node says on a topic."""

    pnn: int


@dataclass(frozen=True, slots=True)
class SambaFacts(NodeFacts):
    """What a node's Samba reads from its own host.

    shares: by section of smb.conf, the parameters that decide who gets which files.
    users: by name, the ids of each local user, as words.
    devices: the file ids of the shares without `fileid`.
    """

    shares: dict[str, dict[str, str]]
    users: dict[str, str]
    devices: FileIds | None = None


@dataclass(frozen=True, slots=True)
class Claim(NodeFacts):
    """The file ids with which a node's smbd may run."""

    ids: FileIds


class MountSource(NamedTuple):
    """What a mount shows: the kind of mount, the file system's name, and the path in it. "" is unknown."""

    client: str
    file_system: str = ""
    path: str = ""

    def __str__(self) -> str:
        return " ".join(filter(None, self))


@dataclass(frozen=True, slots=True)
class MountFacts(NodeFacts):
    """By mount point, the file systems on which a node has shares, exports or LUNs."""

    mounts: dict[str, MountSource]


@dataclass(frozen=True, slots=True)
class ExportFacts(NodeFacts):
    """By export that was made by hand, the settings that go into its file handles, as words."""

    ids: dict[str, str]

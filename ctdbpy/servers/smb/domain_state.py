# SPDX-License-Identifier: GPL-3.0-or-later
"""What a node remembers of its place in a domain. `domain.node` writes it; SMB and NFS read the name."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, StateFile


@dataclass(frozen=True, slots=True)
class DomainState:
    """It exists from the first change of the host's files until they are restored.

    had_winbind: 49.winbind was enabled before the join, and so stays enabled after it.
    member: the cluster's name in DNS; "" until all settings are applied.
    """

    had_winbind: bool
    member: str = ""


DOMAIN_STATE: Final = StateFile("domain.json", DomainState, Lifetime.LASTING)
#: When this node has last seen that the groups of a domain user have changed.
GROUPS_CHANGED_S: Final = StateFile("domain/groups-changed", float)


def member_name(node: Node) -> str:
    """The cluster's name in DNS if this node is a member of a domain, else ""."""
    found = DOMAIN_STATE.read(node)
    return found.member if found else ""

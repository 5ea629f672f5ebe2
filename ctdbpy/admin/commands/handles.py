# SPDX-License-Identifier: GPL-3.0-or-later
"""Which SMB handles the running Samba can grant, and so what `share continuous` will do."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.nas.change import run_here
from ctdbpy.client.nodes import Cluster
from ctdbpy.nas.subject import KNOWS_PERSISTENT_HANDLES

_HIDES_LOCKS: Final = "Programs on the nodes will no longer see its locks"


@dataclass(frozen=True, slots=True)
class HandleSupport(Answer):
    """What this node's Samba can do.

    Attributes:
        has_persistent: It has persistent handles, which survive the loss of a node. Durable ones do not.
    """

    has_persistent: bool


@command("Shares", Role.VIEW)
def handle_support(cluster: Cluster) -> HandleSupport:
    """Show whether this node's Samba has persistent handles, which came with 4.25."""
    return HandleSupport(run_here(cluster, KNOWS_PERSISTENT_HANDLES))


def continuous_question(run: Callable[..., Any], arguments: Mapping[str, Any]) -> str:
    """What `shares.continuous` does with these arguments. Raises ClientError."""
    share = f"'{arguments['share']}'"
    if arguments.get("off"):
        text = f"files that clients open on {share} will no longer survive a move of their address"
        if run(handle_support).has_persistent:
            text += " or the loss of a node. Have clients close their files first"
        return text
    durable = f"{share} gets durable handles, which survive a planned move, but not the loss of a node"
    if arguments.get("durable"):
        return f"{durable}. {_HIDES_LOCKS}"
    if not run(handle_support).has_persistent:
        return f"{durable}: that needs Samba 4.25. {_HIDES_LOCKS}"
    return (
        f"open files and locks of {share} will survive the loss of a node. {_HIDES_LOCKS}. For the first "
        "such share smbd restarts, which ends all SMB connections"
    )

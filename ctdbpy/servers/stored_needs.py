# SPDX-License-Identifier: GPL-3.0-or-later
"""What the desired state needs of this host. The reconciler writes it for readers without the document."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, StateFile

NAME: Final = "needs.json"


@dataclass(frozen=True, slots=True)
class StoredNeeds:
    """`nas.core.needs.Needs` explains the fields."""

    directories: Sequence[str] = ()
    files: Sequence[str] = ()
    quotas: Sequence[str] = ()
    secrets: Sequence[str] = ()


#: It lasts, because a backup reads it without a daemon.
FILE: Final = StateFile(NAME, StoredNeeds, Lifetime.LASTING)


def read(node: Node) -> StoredNeeds:
    """The needs as of the reconciler's last run; none before its first one."""
    return FILE.read(node) or StoredNeeds()

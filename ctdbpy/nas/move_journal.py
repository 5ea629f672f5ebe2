# SPDX-License-Identifier: GPL-3.0-or-later
"""How far `ctdbctl move-files` has come on this host. `admin/moving` writes it, and the status reads it."""

from __future__ import annotations

import shlex
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, StateFile
from ctdbpy.servers.facts.locations import is_within


class Stage(StrEnum):
    """Each is stored before the step that it names."""

    #: Clients use the old files.
    COPYING = "copying"
    #: The entries are closed, and the old files are still the valid ones.
    CLOSING = "closing"
    #: Clients may have written to the new files, so no copy may overwrite these.
    SWITCHING = "switching"


@dataclass(frozen=True, slots=True)
class Move:
    """Files that are closed, copied and opened together.

    Attributes:
        source, destination: The arguments of the command.
        trees: The directories and the files of LUNs, at or below `source`.
        closed: By key, the stored value that each entry had before it was closed, as JSON.
        copied_ns: When the last copy ended, by the clock of the destination's file system.
    """

    source: str
    destination: str
    trees: list[str]
    stage: Stage = Stage.COPYING
    closed: dict[str, str] = field(default_factory=dict)
    copied_ns: int = 0

    @property
    def arguments(self) -> str:
        return shlex.join([self.source, self.destination])

    def new_path(self, path: str) -> str:
        """Where a path at or below `source` goes."""
        return self.destination + path.removeprefix(self.source)

    def path_afterwards(self, path: str) -> str:
        """The same for any path. One outside the trees stays."""
        return self.new_path(path) if any(is_within(path, tree) for tree in self.trees) else path


JOURNAL: Final = StateFile("move.json", Move, Lifetime.LASTING)


def unfinished(node: Node) -> Move | None:
    """The move that keeps entries closed, if there is one."""
    move = JOURNAL.read(node)
    return move if move and move.stage is not Stage.COPYING else None


def report(node: Node, _event: Event) -> None:
    """Handle `monitor`."""
    if move := unfinished(node):
        paths = ", ".join(map(repr, move.trees))
        node.conditions.append(codes.CLOSED_FOR_MOVE(paths=paths, arguments=move.arguments))

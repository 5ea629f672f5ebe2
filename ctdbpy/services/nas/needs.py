# SPDX-License-Identifier: GPL-3.0-or-later
"""What entries need beside the document. Each kind's module declares that; see `declarations`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

#: In the scripts' lasting state. A backup reads it, so it needs no daemon.
FILE: Final = "needs.json"


@dataclass(frozen=True, slots=True)
class Needs:
    """directories: on the cluster file system. files, secrets: on each node's own disk. addresses: public."""

    directories: Sequence[str] = ()
    files: Sequence[str] = ()
    secrets: Sequence[str] = ()
    addresses: Sequence[str] = ()

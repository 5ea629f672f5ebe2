# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds closed folders that have the grants of their parent, as releases 0.4 and 0.5 have left some.

They have kept no record. So a folder looks the same if it has inherited the grants, and was then
closed by a `chmod` that leaves them in effect.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress

from ctdbpy.nas.access.model import closed_files
from ctdbpy.nas.access.model.permissions import Permissions
from ctdbpy.nas.access.tree_permissions import Place, read_permissions
from ctdbpy.servers.storage.acls import Trustee
from ctdbpy.servers.storage.shared_directory import MARKER_PREFIX, OpenDirectory


def search(
    top: OpenDirectory, rule: closed_files.Rule, *, depth_max: int, deadline_s: float
) -> Iterator[tuple[Place, set[Trustee]]]:
    """The topmost of these folders, each with the grantees who can enter it. Raises OSError.

    It just ends at the monotonic time `deadline_s`. A file system that hangs holds it up for longer.
    """
    device = top.status().st_dev

    def below(
        folder: OpenDirectory, parent: Permissions, place: Place, grantees: set[Trustee]
    ) -> Iterator[tuple[Place, set[Trustee]]]:
        if not grantees or len(place) >= depth_max:
            return
        for name in sorted(folder.folder_names()):
            if time.monotonic() > deadline_s:
                return
            with suppress(OSError), folder.child(name) as child:  # Users go on removing folders.
                if name.startswith(MARKER_PREFIX) or child.status().st_dev != device:
                    continue
                own = read_permissions(child)
                if found := grantees & closed_files.unexpected_grantees(own, parent, rule):
                    yield (*place, name), found
                else:
                    yield from below(child, own, (*place, name), grantees & closed_files.grantees(own))

    permissions = read_permissions(top)
    yield from below(top, permissions, (), closed_files.grantees(permissions))

# SPDX-License-Identifier: GPL-3.0-or-later
"""Remembers this host's CephFS sessions on its disk, so that its next boot can evict them.

Other nodes evict a boot whose end they have seen. After a blackout, none has. The age of a session cannot
replace this list: the clocks of a virtual machine stand still while it is paused, so its live mount may look
older than its boot.

Source: docs/decisions/029.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from ctdbpy.host.files.atomic import replace_file


def note_sessions(file: Path, boot_id: str, client_ids: Iterable[int]) -> list[int]:
    """Store the clients that this host has now. Returns those that an earlier boot has stored.

    A file that cannot be read or written costs only the wait for the file system's own timeout.
    """
    if not boot_id:
        return []
    try:
        stored = dict(json.loads(file.read_bytes())["boots"])
    except (OSError, ValueError, LookupError, TypeError):
        stored = {}
    boots = {str(each): stored.get(str(each), boot_id) for each in client_ids}
    if boots != stored:
        with suppress(OSError):
            replace_file(file, json.dumps({"boots": boots}).encode(), 0o600)
    return sorted(int(each) for each, boot in boots.items() if boot != boot_id)

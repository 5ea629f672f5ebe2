# SPDX-License-Identifier: GPL-3.0-or-later
"""Judges the results of `storagelost`, an event that scripts written for ctdbd do not know."""

from __future__ import annotations

import errno
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from ctdbpy.host.script_files import Script
from ctdbpy.host.scripts import ScriptResult

EVENT: Final = "storagelost"
#: The scripts of servers that hold locks for their clients. No such server may live on into a new mount.
_SERVERS: Final = ("50.samba", "60.nfs", "70.iscsi")


def correct_results(scripts: Sequence[Script], results: list[ScriptResult]) -> None:
    """A script that does not name the event has stopped nothing, whatever its exit status.

    That is a failure for a server's script, and none for any other. Raises OSError.
    """
    unaware = {
        each.name for each in scripts if each.is_enabled and EVENT.encode() not in each.path.read_bytes()
    }
    for number, each in enumerate(results):
        if each.name in unaware and each.name in _SERVERS:
            reason = f"this script does not handle '{EVENT}'; use the one that comes with ctdbpy"
            results[number] = replace(each, result=1, output=reason.encode())
        elif each.name in unaware and each.has_failed:
            results[number] = replace(each, result=-errno.ENOEXEC)

# SPDX-License-Identifier: GPL-3.0-or-later
"""The levels at which the output of event scripts is logged. `script log level` can only lower them."""

from __future__ import annotations

import logging
from typing import Final

from ctdbpy.conditions.condition import Level
from ctdbpy.host.logging.lines import NOTICE
from ctdbpy.host.scripts import ScriptResult
from ctdbpy.wire.script_reports import CLIENTS_CANNOT_WORK, TROUBLE_PREFIX

#: The scripts of this package. Of any other script, the daemon cannot know what a line means.
SHIPPED_SCRIPTS: Final = frozenset(
    {
        "00.ctdb",
        "01.reclock",
        "05.system",
        "10.interface",
        "11.natgw",
        "11.routing",
        "13.per_ip_routing",
        "15.network",
        "20.multipathd",
        "31.clamd",
        "40.vsftpd",
        "41.httpd",
        "46.update-keytabs",
        "47.samba-dcerpcd",
        "48.netbios",
        "49.winbind",
        "50.samba",
        "60.nfs",
        "61.nlm-forward",
        "70.iscsi",
        "91.lvs",
        "95.database",
    }
)

_PREFIX_LEVELS: Final = {
    "ERROR: ": logging.ERROR,
    TROUBLE_PREFIX + CLIENTS_CANNOT_WORK: logging.ERROR,
    "NOTICE: ": NOTICE,
}


def level_of(result: ScriptResult, line: str) -> int:
    """Return Python's level for one line of a script's output."""
    if result.name not in SHIPPED_SCRIPTS:
        return logging.ERROR
    for prefix, level in _PREFIX_LEVELS.items():
        if line.startswith(prefix):
            return level
    # A script also fails to have its event repeated, for example while a server starts.
    asks_for_retry = result.last is not None and result.last.level is Level.OK and result.result > 0
    if result.has_failed and not asks_for_retry:
        return logging.ERROR
    return logging.WARNING

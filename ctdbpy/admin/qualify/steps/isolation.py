# SPDX-License-Identifier: GPL-3.0-or-later
"""Cuts a node off from the network, to see what the file system does with its locks."""

from __future__ import annotations

import os
import time
from typing import Final

from ctdbpy.admin.qualify.steps.nfs import nfs_unlock
from ctdbpy.admin.qualify.steps.state import AgentState
from ctdbpy.errors import HostError
from ctdbpy.host.ip.nftables import Nftables, delete_table
from ctdbpy.host.ip.table_watch import RulesetEvents, Stamp
from ctdbpy.waiting import readable

TABLE: Final = "inet ctdbpy_qualify"
_DROP_RULES: Final = f"""
table {TABLE} {{
    chain arriving {{
        type filter hook input priority -300
        iifname != "lo" drop
    }}
    chain leaving {{
        type filter hook output priority -300
        oifname != "lo" drop
    }}
}}
"""
#: Delay before packets are dropped, so that the reply still leaves the host.
START_DELAY_S: Final = 0.3


def cut_off(state: AgentState, *, seconds: float) -> None:
    """Drop all packets from and to other hosts for some time. Returns before that begins.

    A detached process adds the rules. It removes them even if the worker or its ssh session dies.
    """
    try:
        # Find out now whether that is allowed. A later error could not be reported.
        Nftables().run(delete_table(TABLE))
    except HostError as error:
        raise OSError(0, str(error)) from error
    if os.fork() == 0:
        try:
            os.setsid()
            # If the agent's socket stayed open here, the worker would not notice that the agent exits.
            os.closerange(0, 1024)
            nftables = Nftables()
            time.sleep(START_DELAY_S)
            try:
                _drop_packets(nftables, time.monotonic() + seconds)
            finally:
                nftables.run(delete_table(TABLE))
            nfs_unlock(state)
        finally:
            os._exit(0)


def _drop_packets(nftables: Nftables, until_s: float) -> None:
    """Load the rules, and keep them through reloads of the firewall."""
    events, stamp = RulesetEvents(), Stamp(TABLE)
    while (left_s := until_s - time.monotonic()) > 0:
        if not stamp.is_intact():
            stamp = Stamp(TABLE)
            nftables.run(delete_table(TABLE) + _DROP_RULES + stamp.commands)
        readable(events.sockets, left_s)
        events.drain()

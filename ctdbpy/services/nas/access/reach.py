# SPDX-License-Identifier: GPL-3.0-or-later
"""Says in one sentence who can reach a share."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ctdbpy.services.access.model.comparison import Comparison, smb_routes
from ctdbpy.services.access.model.decisions import Right, Verdict
from ctdbpy.services.access.model.effects import Report
from ctdbpy.services.access.model.people import GUESTS, OTHERS
from ctdbpy.services.access.model.sessions import Location
from ctdbpy.services.access.population import NodePopulation
from ctdbpy.services.nas.access.snapshot import Snapshot
from ctdbpy.services.nas.entries import SAMBA
from ctdbpy.services.nas.kinds.account.model import USERS
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import share_list

#: A private share has this name in its list, because an empty list admits everybody.
ROOT: Final = "root"
_NAMES_MAX: Final = 10


@action("reach.describe", script=SAMBA)
def describe(event: ScriptEvent, *, share: str) -> str:
    """The sentence for a share as it is now."""
    snapshot = Snapshot.read(event)
    served = snapshot.share(share)
    population = NodePopulation(snapshot.accounts, snapshot.accounts, served.lists.entries)
    comparison = Comparison(Report(), smb_routes(served, served), population, served.name)
    return describe_audience(event, comparison, snapshot.read_top(share))


def describe_audience(event: ScriptEvent, comparison: Comparison, top: Location) -> str:
    """The share's network path, and who can list its top folder after a change."""
    population = comparison.population
    verdicts = {
        name: comparison.foresee(name, top, Right.READ).verdict for name in population.names(top.chain)
    }
    path = rf"\\{share_list.server_name(event)}\{comparison.share}"
    if Verdict.UNKNOWN in verdicts.values():
        return f"it is not known who can reach {path}; see 'ctdbctl share access'"
    readers = [name for name, verdict in verdicts.items() if verdict is Verdict.YES]
    groups = [name for name in readers if name.startswith("@")]
    members = {name for name in readers for group in groups if population.is_meant(name, group)}
    members -= {GUESTS, OTHERS, *groups}
    return f"{path} {format_audience([name for name in readers if name not in members])}"


def format_audience(readers: Sequence[str]) -> str:
    """The end of a sentence about a share that these users and stand-ins can read."""
    names = [each for each in readers if each not in (ROOT, GUESTS)]
    if OTHERS in names or f"@{USERS}" in names:
        text = "is open to all users, also without a grant"
    elif names:
        text = "admits only " + ", ".join(f"'{each}'" for each in names[:_NAMES_MAX])
        if len(names) > _NAMES_MAX:
            text += f" and {len(names) - _NAMES_MAX} more"
    else:
        text = "admits no user yet"
    return f"{text}, and lets guests in without a password" if GUESTS in readers else text

# SPDX-License-Identifier: GPL-3.0-or-later
"""Says in one sentence who can reach a share."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from ctdbpy.nas.access.model.comparison import Comparison, smb_routes
from ctdbpy.nas.access.model.decisions import Right, Verdict
from ctdbpy.nas.access.model.effects import Report
from ctdbpy.nas.access.model.people import GUESTS, OTHERS
from ctdbpy.nas.access.model.sessions import Location, is_within, split_path
from ctdbpy.nas.access.model.smb import SmbShare
from ctdbpy.nas.access.population import NodePopulation
from ctdbpy.nas.grants import borders
from ctdbpy.nas.grants.snapshot import Snapshot
from ctdbpy.nas.kinds.account.model import USERS
from ctdbpy.runtime import configured
from ctdbpy.runtime.node import Node
from ctdbpy.servers.smb import share_list

#: A private share has this name in its list, because an empty list admits everybody.
ROOT: Final = "root"
_NAMES_MAX: Final = 10


def describe(node: Node, *, share: str) -> str:
    """The sentence for a share as it is now."""
    snapshot = Snapshot.read_for_command(node)
    return describe_audience(node, _at_present(snapshot, snapshot.share(share)), snapshot.read_top(share))


def review(node: Node, *, share: str) -> tuple[str, list[str]]:
    """The sentence for a new share of a directory that has files, and warnings about what else it opens."""
    snapshot = Snapshot.read_for_command(node)
    served, top = snapshot.share(share), snapshot.read_top(share)
    twins = borders.survey(node, snapshot, served).twins
    named = [name for each in (served, *twins) for name in each.lists.entries]
    own = _at_present(snapshot, served, named)
    warnings = []
    for twin in twins:
        other = _at_present(snapshot, replace(twin, top=served.top), named)
        gainers = [
            name
            for name in own.population.names(top.chain)
            if own.foresee(name, top, Right.READ).verdict is not Verdict.NO
            and other.foresee(name, top, Right.READ).verdict is Verdict.NO
        ]
        if gainers:
            warnings.append(
                f"the share {twin.name!r} has the same directory, and refuses {_format_names(gainers)}, whom "
                f"{served.name!r} admits; to keep a share's lists under another name, use 'ctdbctl share "
                "rename'"
            )
    lock = configured.settings(node).lock or ""
    if lock.startswith("/") and is_within(split_path(lock), served.top):
        warnings.append(
            f"it contains the cluster lock {lock!r}; a user who moves or deletes that causes a recovery"
        )
    return describe_audience(node, own, top), warnings


def _at_present(snapshot: Snapshot, share: SmbShare, named: Sequence[str] = ()) -> Comparison:
    population = NodePopulation(snapshot.accounts, snapshot.accounts, [*share.lists.entries, *named])
    return Comparison(Report(), smb_routes(share, share), population, share.name)


def describe_audience(node: Node, comparison: Comparison, top: Location) -> str:
    """The share's network path, and who can list its top folder after a change."""
    population = comparison.population
    verdicts = {
        name: comparison.foresee(name, top, Right.READ).verdict for name in population.names(top.chain)
    }
    path = rf"\\{share_list.server_name(node)}\{comparison.share}"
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
        text = f"admits only {_format_names(names)}"
    else:
        text = "admits no user yet"
    return f"{text}, and lets guests in without a password" if GUESTS in readers else text


def _format_names(names: Sequence[str]) -> str:
    text = ", ".join(f"'{each}'" for each in names[:_NAMES_MAX])
    return text if len(names) <= _NAMES_MAX else f"{text} and {len(names) - _NAMES_MAX} more"

# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the requests that crash an MDS when it closes their session, and the clients that they wait for.

The MDS answers equal getattrs and lookups ("stats") as one batch. Some releases crash when they drop the
first request of a batch. Every way to end a session drops its requests, also Ceph's own timeout.

Source: Ceph's MDCache::request_cleanup, Server::handle_client_getattr, and MClientRequest::print.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final, NamedTuple

#: By series: the first release with the fault. Its repair takes the pull requests 62630, 68446 and 71274, and
#: no release of these series is known to have the last one (71791 to 71793). Series 22 has all three.
#: Source: the release notes up to 19.2.6 and 20.2.4. The fault came with 58843, 58842 and 57494.
_FIRST_FAULTY: Final = {17: (17, 2, 8), 18: (18, 2, 5), 19: (19,), 20: (20,), 21: (21,)}
_VERSION: Final = re.compile(r"(\d+)\.(\d+)\.(\d+)(-\d+.*)?")
_STAT: Final = re.compile(r"client_request\(client\.(\d+):\d+ (?:getattr|lookup) ")
#: The inode, and for a lookup the name in it. The time of the request follows.
_TARGET: Final = re.compile(r" #(0x[0-9a-f]+)(?:/(.+))? \d{4}-\d\d-\d\dT", re.DOTALL)


class Stat(NamedTuple):
    """A getattr of `inode`, or a lookup of `name` in it. The inode is 0 if the request has another form."""

    client_id: int
    age_s: float
    inode: int
    name: str


def crashes_on_eviction(version: str) -> bool:
    """True if an MDS of this version has the fault, or if that is unknown."""
    if not (found := _VERSION.match(version)):
        return True
    number = tuple(map(int, found.groups()[:3]))
    if number[0] not in _FIRST_FAULTY:
        return False
    # A vendor's build, such as 18.2.1-262, has later changes.
    return number >= _FIRST_FAULTY[number[0]] or found[4] is not None


def stats_in(dump: Any) -> list[Stat]:
    """The stats in the answer to `dump_ops_in_flight`, without those that have joined another's batch."""
    stats = []
    for op in (dump or {}).get("ops", ()):
        found = _STAT.match(op["description"])
        if found and not op["type_data"]["flag_point"].startswith("joining batch"):
            target = _TARGET.search(op["description"])
            inode, name = (int(target[1], 16), target[2] or "") if target else (0, "")
            stats.append(Stat(int(found[1]), op["age"], inode, name))
    return stats


def awaited_clients(stat: Stat, ask_mds: Callable[..., Any]) -> set[int]:
    """The clients that have not returned a capability that the MDS revokes on the stat's file.

    For a lookup whose file has none, those of its directory count. Raises HostError.
    """
    inode = ask_mds("dump inode", number=stat.inode) if stat.inode else None
    if not inode:
        return set()
    if stat.name:
        path = f"{inode['path'].rstrip('/')}/{stat.name}"
        for child in ask_mds("dump tree", root=path, depth=0) or ():
            if clients := _revoked_from(child):
                return clients
    return _revoked_from(inode)


def _revoked_from(inode: Any) -> set[int]:
    """What a client has is `issued`, and what the MDS wants to leave it is `pending`."""
    return {each["client_id"] for each in inode["client_caps"] if each["issued"] != each["pending"]}

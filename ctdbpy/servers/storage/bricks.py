# SPDX-License-Identifier: GPL-3.0-or-later
"""The GlusterFS bricks on this host, and the state of the bricks that hold the same files.

Source: "Arbiter volumes and quorum options in gluster" in GlusterFS's manual.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final, TypedDict
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import commands, service_control
from ctdbpy.runtime.node import Node

TIMEOUT_S: Final = 20.0
_HOST_INFO: Final = Path("/var/lib/glusterd/glusterd.info")
_BRICK_SERVER: Final = service_control.Daemon((), (), "glusterfsd")
_STARTED: Final = "1"


class Subvolume(TypedDict):
    """The bricks that hold the same files: a replica set, a disperse set, or a single brick.

    own: those on this host. needed: so many must be online. tie_breaker: with this one, one less is enough.
    unhealed: how many files some brick has not caught up with.
    """

    volume: str
    bricks: list[str]
    own: list[str]
    online: list[str]
    needed: int
    tie_breaker: str
    unhealed: int


class Report(TypedDict):
    """With an `error`, the host has bricks whose state is unknown."""

    subvolumes: list[Subvolume]
    error: str


def inspect(_node: Node) -> Report:
    """The subvolumes of all started volumes that have a brick here."""
    report, until_s = Report(subvolumes=[], error=""), time.monotonic() + TIMEOUT_S
    if not service_control.processes(_BRICK_SERVER):
        return report
    try:
        uuid = "".join(re.findall(r"^UUID=(.+)", _HOST_INFO.read_text(encoding="ascii"), re.MULTILINE))
        for volume in _ask(until_s, "info").iter("volume"):
            found = list(subvolumes(volume, uuid))
            if found and len(found[0]["bricks"]) > 1:
                summary = _ask(until_s, "heal", found[0]["volume"], "info", "summary")
                for each in found:
                    _add_state(each, summary)
            report["subvolumes"] += found
    except (OSError, ValueError, ServiceError, ElementTree.ParseError) as error:
        report["error"] = str(error)
    return report


def subvolumes(volume: Element, uuid: str) -> Iterator[Subvolume]:
    """Those with a brick on the host `uuid`, as if all were well. volume: of `gluster --xml volume info`."""
    if volume.findtext("status") != _STARTED:
        return
    options = {each.findtext("name"): each.findtext("value") or "" for each in volume.iter("option")}
    hosts = {each.findtext("name", ""): each.findtext("hostUuid") for each in volume.iter("brick")}
    size, quorum = int(volume.findtext("disperseCount") or 0), ""
    if size:
        needed = size - int(volume.findtext("redundancyCount") or 0)
        needed = max(needed, int(options.get("disperse.quorum-count", 0)))
    else:
        size = int(volume.findtext("replicaCount") or 1)
        quorum = options.get("cluster.quorum-type", "auto" if size > 2 else "none")
        counts = {"auto": size // 2 + 1, "fixed": int(options.get("cluster.quorum-count", 1))}
        needed = counts.get(quorum, 1)
    for start in range(0, len(hosts), size):
        bricks = list(hosts)[start : start + size]
        if own := [each for each in bricks if hosts[each] == uuid]:
            yield Subvolume(
                volume=volume.findtext("name", ""),
                bricks=bricks,
                own=own,
                online=bricks,
                needed=needed,
                tie_breaker=bricks[0] if quorum == "auto" and size % 2 == 0 else "",
                unhealed=0,
            )


def _add_state(subvolume: Subvolume, summary: Element) -> None:
    rows = {each.findtext("name"): each for each in summary.iter("brick")}
    if missing := [each for each in subvolume["bricks"] if each not in rows]:
        raise ServiceError(f"'gluster volume heal' does not list the brick '{missing[0]}'")
    online = [each for each in subvolume["bricks"] if rows[each].findtext("status") == "Connected"]
    subvolume["online"] = online
    subvolume["unhealed"] = max(
        (int(rows[each].findtext("totalNumberOfEntries", "")) for each in online), default=0
    )


def _ask(until_s: float, *words: str) -> Element:
    argv = ["gluster", "--mode=script", "--xml", "--log-file=/dev/null", "volume", *words]
    title, timeout_s = f"gluster volume {' '.join(words)}", max(1, round(until_s - time.monotonic()))
    root = ElementTree.fromstring(commands.run(argv, timeout_s=timeout_s, title=title).output)
    if root.findtext("opRet") != "0":
        raise ServiceError(f"cannot run '{title}': {root.findtext('opErrstr')}")
    return root

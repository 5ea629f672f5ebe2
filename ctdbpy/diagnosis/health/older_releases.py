# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the conditions in what nodes of releases before 0.3 report, which is only text.

This is the only place that reads a daemon's sentences. They are those of these releases, so they never
change, and nothing is ever added here. A reason that comes with its condition is not looked at.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Cause, Code, Condition, Level
from ctdbpy.wire.extensions import FLAGS, HEALTH, SUSPENDED, TROUBLE, ConfigurationReport, Reason
from ctdbpy.wire.script_reports import CLIENTS_CANNOT_WORK, parse_report

FAILING: Final = "recoveries fail"
NO_LOCK: Final = "cannot take cluster lock"
CUT_OFF: Final = "cut off from the main site"
STALE: Final = "databases may be stale"
STARTED: Final = "the node has just started"

_CONFIRMATIONS: Final = (
    r"(?:(?:, )?node \d+ (?:never did|last confirmed a heartbeat sent [\d.]+ s ago)|no node is missing)+"
)
#: These releases quote the measurements of a fault's first moment. Shown minutes later, they would be wrong.
_REWORDINGS: Final = (
    (
        r"no heartbeat for [\d.]+ s \(limit [^)]*\); its daemon's last progress [\d.]+ s ago",
        "its host is off or paused, or the private network is cut",
    ),
    (r"its guard is alive, but its daemon has stalled \([^)]*\)", "its host runs, but ctdbpyd hangs"),
    (r"its guard reports that its daemon has exited", "its daemon has exited"),
    (
        rf"no lease: its leader, (node \d+), does not confirm our heartbeats: {_CONFIRMATIONS}",
        r"lost contact with the leader, \1",
    ),
    (
        rf"no lease: \d+ of the \d+ nodes needed confirm our heartbeats: {_CONFIRMATIONS}",
        "lost contact with the majority",
    ),
    (r"no lease: too few nodes have acknowledged .*? in time", "lost contact with the other nodes"),
    (r"no lease: the daemon made no progress for [\d.]+ s", "ctdbpyd hung, or its host was paused"),
    (r"gets its share from node \d+ \(cost \d+ instead of \d+\)", "takes it to balance the addresses"),
    (r"(has the fewest similar addresses) \(cost \d+\)", r"\1"),
)

#: Words around another reason, which is the group `because`.
_WRAPPERS: Final = (
    (r"over: (?P<because>.*)", codes.ENDED),
    (r"(?P<because>.*) \(not needed to serve: a majority decides\)", codes.LOCK_NOT_NEEDED),
    (r"this node does not serve: (?P<because>cluster lock.*)", codes.LOCK_UNVERIFIED),
    (rf"{FAILING}: (?P<because>.*)", codes.RECOVERIES_FAIL),
    (r"it may not lead: (?P<because>.*)", codes.LOCK_BARS_LEADING),
)
#: The first pattern that is found gives the code. Its named groups are the facts.
_DAEMON_PATTERNS: Final = (
    (rf"^{STARTED}$", codes.NODE_STARTING),
    (r"^serves again$", codes.RESUMED),
    (r"^its link is up$", codes.LINK_UP),
    (r"^not reached since", codes.NEVER_REACHED),
    (r"^the cluster waits until node (?P<peer>\d+) is fenced", codes.WAITING_FOR_FENCE),
    (r"^none of its public addresses has a link", codes.PUBLIC_LINKS_DOWN),
    (r"of \d+ nodes (is|are) up", codes.NO_QUORUM),
    (r"cannot be reached holds the cluster lock", codes.LOCK_HELD_ELSEWHERE),
    (STALE, codes.DATABASES_STALE),
    (r"replaced copies are kept", codes.DATABASE_COPIES_KEPT),
    (r"wrong MTU", codes.WRONG_MTU),
    (CUT_OFF, codes.SITE_CUT_OFF),
    (r"what nodes need to serve", codes.QUORUM_CHANGE_WAITS),
    (r"CephFS is mounted, but has no session", codes.CEPHFS_SESSION_MISSING),
    (r"node (?P<peer>\d+) could not be fenced", codes.FENCE_IMPOSSIBLE),
    (r"a fence device of node (?P<peer>\d+)", codes.FENCE_DEVICE_FAILING),
    (r"reaches neither other nodes nor clients", codes.NODE_ISOLATED),
    (rf"{NO_LOCK}.*lies on a disk of this host", codes.LOCK_UNMOUNTED),
    (r"cluster lock.*(mount the cluster file system|lies on a disk of this host)", codes.LOCK_ON_LOCAL_DISK),
    (rf"{NO_LOCK}.*(no answer within|has not answered for)", codes.LOCK_TIMEOUT),
    (NO_LOCK, codes.LOCK_FAILING),
    (r"cluster lock .*does not answer", codes.LOCK_HANGS),
    (
        r"cluster lock.*(is free|take it as well|holds it|the same on all nodes|names none)",
        codes.LOCK_DIFFERS,
    ),
    (r"cluster lock", codes.LOCK_LOST),
    (r"' is not mounted", codes.MOUNT_GONE),
    (r"UDP port \d+ is blocked", codes.HEARTBEATS_BLOCKED),
    (r"link broke \w+|duplex setting", codes.LINK_FLAPPING),
    (r"[Nn]o space left|disk is full|is mounted read-only", codes.NODE_DISK_FAILING),
    (r"another machine", codes.ADDRESS_DUPLICATE),
)
#: These are rendered by the catalogue, because the verdict adds the nodes to their words.
_INTERFACE_PATTERNS: Final = (
    (r"interface (\S+) has no link", codes.INTERFACE_DOWN),
    (r"interface (\S+) does not exist", codes.INTERFACE_MISSING),
    (r"interface (\S+) was marked down.*", codes.INTERFACE_MARKED_DOWN),
)
_SCRIPT_PATTERNS: Final = (
    (r"waiting for the (share|export|iSCSI) directory '(?P<path>.*)'", codes.DIRECTORY_HANGS),
    (r"waiting for (?P<server>smbd|the NFS server)", codes.SERVER_HANGS),
    (r"'(?P<path>[^']*)': its file system is read-only", codes.DIRECTORY_READ_ONLY),
    (r"' is not mounted(, which [^']*'(?P<path>[^']*)')?", codes.DIRECTORY_UNMOUNTED),
    (r"cannot write to [^']*'(?P<path>[^']*)'.*file system is full", codes.FILE_SYSTEM_FULL),
    (r"'(?P<path>[^']*)'.* is nearly full", codes.FILE_SYSTEM_NEARLY_FULL),
    (r"cannot reach the \w+ directory '(?P<path>[^']*)'", codes.DIRECTORY_UNREACHABLE),
    (r"[Nn]o space left|is used to \d+ %|file system .*is (at \d|full)", codes.DISK_USAGE_HIGH),
    (r"has crashed; restarts", codes.SERVER_CRASHED),
)
_SCRIPT_REPORT: Final = re.compile(r"(\d\d\.[^:]*): (.*)")
_SCRIPT_FAILURE: Final = re.compile(r"(cannot start up[^:]*: )?event '\w+': |enabled, but left out")


def condition_of(reason: Reason) -> Condition:
    """The condition that a reason has, or else the one that its text describes."""
    if reason.condition is not None:
        return reason.condition
    text = _reword(reason.text)
    if reason.kind not in (FLAGS, HEALTH, SUSPENDED, TROUBLE, "blame"):
        return codes.NOTE(text=text)
    return _classify(re.sub(r"^(stopped|disabled): ", "", text))


def ignored_notes(report: ConfigurationReport) -> list[str]:
    """Those of a node's notes that are about a setting which its daemon ignores."""
    if report.ignored is not None:
        return report.ignored.splitlines()
    return [line for line in report.notes.splitlines() if " is ignored" in line]


def _reword(text: str) -> str:
    for pattern, replacement in _REWORDINGS:
        text = re.sub(pattern, replacement, text)
    return text


def _classify(text: str) -> Condition:
    for pattern, code in _WRAPPERS:
        if found := re.fullmatch(pattern, text):
            return code(because=_classify(found["because"]))
    for pattern, code in _INTERFACE_PATTERNS:
        if found := re.fullmatch(pattern, text):
            return code(interface=found[1], nodes="")
    if found := _SCRIPT_REPORT.fullmatch(text):
        return _classify_report(found[1], found[2])
    if _SCRIPT_FAILURE.match(text):
        return codes.SCRIPT_FAILED(failure=text, because=_search(_SCRIPT_PATTERNS, text))
    return _search(_DAEMON_PATTERNS, text) or codes.REPORTED_TEXT(text=text)


def _classify_report(script: str, report: str) -> Condition:
    if report.startswith("its check hangs"):
        wait = report.partition(", ")[2]
        cause = _search(_SCRIPT_PATTERNS, wait) or (codes.REPORTED_TEXT(text=wait) if wait else None)
        hang = codes.SCRIPT_HANGS(script=script, because=cause)
        return replace(hang, level=max(hang.level, cause.level if cause else Level.OK))
    general = parse_report(report)
    text = general.fact("text")
    condition = _search(_SCRIPT_PATTERNS, text) or general
    if report.startswith(CLIENTS_CANNOT_WORK):
        is_domain = script.startswith(("46.update-keytabs", "49.winbind"))
        is_storage = re.search("directory|file system", text)
        group = Cause.DOMAIN if is_domain else Cause.STORAGE if is_storage else Cause.SCRIPT
        condition = replace(condition, code=replace(condition.code, cause=group))
    return replace(condition, level=general.level, because=general.because, origin=script)


def _search(patterns: tuple[tuple[str, Code], ...], text: str) -> Condition | None:
    for pattern, code in patterns:
        if found := re.search(pattern, text):
            return code.quoting(text, because=None, **found.groupdict(""))
    return None

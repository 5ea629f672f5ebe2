# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks the shares that smbd reaches without a mount, through a VFS module such as vfs_ceph.

Both of Samba's modules for CephFS give all files one device number, which no mount has, and keep byte-range
locks from Ceph. So their locks bind only the clients of other such shares.

Source: Samba's source3/modules/vfs_ceph.c, vfs_ceph_new.c and vfs_fileid.c.
"""

from __future__ import annotations

import signal
import stat
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Final, TypedDict

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema.storage import CEPHFS
from ctdbpy.errors import ServiceError
from ctdbpy.runtime import checks
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.facts.locations import CEPH_NEW, DirectLocation, Location
from ctdbpy.servers.facts.samba import CRASHING_SAMBA, find_colliding, find_twins
from ctdbpy.servers.smb import installation
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.servers.storage import directories, locations

SKIP_OPTION: Final = "CTDB_SAMBA_SKIP_SHARE_CHECK"
#: A health check looks at no more directories of one session.
_PROBES_MAX: Final = 200
#: Longer than any event: a check that gets no answer has to hang, as on a mount.
_CONNECT_TIMEOUT_S: Final = 120
#: Later checks wait for the child. By this time Ceph has closed the session of a client that it cannot reach.
_CHILD_TIMEOUT_S: Final = 300
_TIMEOUT_S: Final = 20


class Finding(TypedDict, total=False):
    """What the last health check has found at a location."""

    error: str
    size_bytes: int
    free_bytes: int


_FINDINGS: Final = StateFile("shares/direct/findings", dict[str, Finding])


def why_unchecked(configuration: SambaConfiguration, name: str) -> str:
    """Why the health check cannot reach a share without a mount as smbd does, or ""."""
    if (location := configuration.location_of(name)) is None:
        return ""
    if location.kind != CEPHFS:
        return f"only smbd reaches its files, through vfs_{location.module}"
    if configuration.parametric(name, f"{location.module}:proxy").lower() not in ("", "no", "false", "0"):
        return "it uses Ceph's proxy"
    if "%" in location.user + location.name + location.config_file:
        return "its Ceph user, file system or configuration depends on the client"
    return ""


def check(
    node: Node, configuration: SambaConfiguration, check_alive: Callable[[], None], *, after_s: float
) -> None:
    """Look at the directories with each share's own Ceph user, and wait while Ceph stalls.

    A session that Ceph refuses does not fail the check, because one wrong key would then keep all nodes from
    serving. The node gives up its addresses if the other nodes get their sessions.
    """
    by_session: dict[DirectLocation, dict[str, DirectLocation]] = {}
    for name, location in configuration.direct_shares().items():
        if not why_unchecked(configuration, name):
            by_session.setdefault(replace(location, path="/"), {})[name] = location
    if not by_session:
        return
    state_dir = node.state_dir("shares/direct")
    groups = {
        f"{next(iter(shares.values()))} as client.{root.user}": shares for root, shares in by_session.items()
    }
    with checks.report_long_wait(
        node,
        lambda: codes.DIRECTORY_HANGS(what="the share directory", path=directories.last_probed(state_dir)),
        check_alive,
        after_s=after_s,
    ):
        results = directories.probe_in_child(
            list(groups), lambda label: _probe(groups[label]), state=state_dir, is_killable=False
        )
    findings: dict[str, Finding] = {}
    missing = []
    for shares, (refusal, found) in zip(groups.values(), results, strict=True):
        if refusal:
            node.conditions.append(codes.CHECK_CANNOT_RUN(error=f"the share {min(shares)!r}: {refusal}"))
        findings |= {name: Finding(error=refusal) for name in shares} if refusal else found
        missing += [(shares[name], each["error"]) for name, each in found.items() if "error" in each]
    for location, error in missing[:1]:
        more = f"(and {len(missing) - 1} more)" if len(missing) > 1 else ""
        node.conditions.append(
            codes.DIRECTORY_UNREACHABLE(what="the share directory", path=location, error=error, more=more)
        )
    _FINDINGS.try_write(node, findings)


def last_findings(node: Node) -> dict[str, Finding]:
    """What the last health check has found, by the name of the share."""
    return _FINDINGS.read(node) or {}


def locate_mounted(configuration: SambaConfiguration) -> dict[str, list[Location]]:
    """By name, what the shares of this host's directories have of CephFS and GlusterFS."""
    served = {name: configuration.directory_of(name) for name in configuration.sections}
    return {name: locations.all_within(each.directory) for name, each in served.items() if each}


def risks(configuration: SambaConfiguration) -> Iterator[Condition]:
    """Locks that do not hold, and releases that crash together."""
    if not (direct := configuration.direct_shares()):
        return
    for name, other in dict(find_twins(direct, locate_mounted(configuration))).items():
        yield codes.SHARE_IDS_SPLIT(share=name, other=other, module=direct[name].module)
    if pair := find_colliding(direct):
        yield codes.DIRECT_FILE_IDS_COLLIDE(share=pair[0], other=pair[1])
    if (name := first_with_ceph_new(configuration)) and installation.version() >= CRASHING_SAMBA:
        yield codes.CEPH_NEW_CRASHES_MDS(share=name)


def notes(configuration: SambaConfiguration, *, is_skipped: bool = False) -> Iterator[str]:
    """For `config check`: the shares that no health check looks at. is_skipped: all checks are turned off."""
    if is_skipped and any(not why_unchecked(configuration, name) for name in configuration.direct_shares()):
        yield f"remove {SKIP_OPTION}: unlike ctdbd, ctdbpyd can check the shares on CephFS without a mount"
    for name in configuration.direct_shares():
        if reason := why_unchecked(configuration, name):
            yield f"the share {name!r} is unchecked: {reason}; a node that cannot serve it stays healthy"


def first_with_ceph_new(configuration: SambaConfiguration) -> str:
    """The name of a share with vfs_ceph_new, or ""."""
    return min(
        (name for name, e in configuration.direct_shares().items() if e.module == CEPH_NEW), default=""
    )


def _probe(shares: Mapping[str, DirectLocation]) -> tuple[str, dict[str, Finding]]:
    """Runs in the child. Returns why Ceph has refused the session, or else the findings."""
    # Imported here, so that only the child loads Ceph's library.
    from ctdbpy.servers.storage.cephfs_sessions import Sessions

    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.alarm(_CHILD_TIMEOUT_S)
    found: dict[str, Finding] = {}
    with Sessions(_CONNECT_TIMEOUT_S) as sessions:
        for name, location in list(shares.items())[:_PROBES_MAX]:
            try:
                session = sessions.of(location)
            except ServiceError as error:
                return str(error), {}
            try:
                if not stat.S_ISDIR(session.status(location.path).st_mode):
                    found[name] = Finding(error="Not a directory")
                    continue
                size_bytes, free_bytes = session.space(location.path)
                found[name] = Finding(size_bytes=size_bytes, free_bytes=free_bytes)
            except OSError as error:
                found[name] = Finding(error=str(error.strerror))
    return "", found

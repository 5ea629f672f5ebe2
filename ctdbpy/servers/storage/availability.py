# SPDX-License-Identifier: GPL-3.0-or-later
"""Which shares, exports and LUNs a node cannot serve, and whether another node serves more.

A node that lacks some stays healthy, because its other clients work. It fails its check only when a peer has
for some time served all that this node does, and more. That peer is healthy, or fails only checks that this
node fails, too. A node that lacks nothing asks no peer.

Source: docs/decisions/027.
"""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.quorum import profiles_of
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.errors import CheckError, ClientError, ServiceError, StoreError
from ctdbpy.policy import comparison, rules
from ctdbpy.runtime import addresses, node_actions, supervisor
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.script_database import Topic
from ctdbpy.runtime.state import Lifetime, Marker, StateFile
from ctdbpy.servers.facts.published import NodeFacts
from ctdbpy.servers.storage import mount_watcher, space
from ctdbpy.servers.storage.subject import LIST_FAILED_DIRECTORIES, MEASURE_SPACE
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.nodes import NodeEntry
from ctdbpy.wire.profiles import Profile

#: The same peers have to be better for so long. An administrator unmounts on one node after the other.
DELAY_S: Final = rules.UNHEALTHY_FOR_SHARE.delay_s
#: The longest delay if the better peers keep changing. Under ctdbd it is the only one: a peer reports a
#: read-only file system only at its next regular check.
DELAY_MAX_S: Final = 30.0
_TIMEOUT_S: Final = 4.0
_MEASURED_MAX: Final = 50
_NAMED_MAX: Final = 5
_READ, _WRITE = "read", "write"
#: These count as services of their own for `check_refused`. Their "paths" are only names.
SHARES, EXPORTS, TARGETS = "shares", "exports", "targets"
_REFUSABLE: Final = {SHARES: "50.samba", EXPORTS: "60.nfs", TARGETS: "70.iscsi"}
_SCRIPTS: Final = mount_watcher.SCRIPTS | _REFUSABLE


@dataclass(frozen=True, slots=True)
class Fault:
    """Why clients cannot use a path. may_be_intended: it is read-only, and was never writable here."""

    reason: Condition
    can_read: bool = False
    may_be_intended: bool = False


@dataclass(frozen=True, slots=True)
class _Standing:
    """The peers that are better, since when these are, and since when any is. is_due: the delay is over."""

    better: list[int] = field(default_factory=list)
    changed_s: float = 0.0
    since_s: float = 0.0
    is_due: bool = False


@dataclass(frozen=True, slots=True)
class _Published(NodeFacts):
    failed: frozenset[str]


#: For each service: its paths, the faults that its last check has found, and its paths without a mount.
_PATHS: Final = StateFile("shares/{}/paths", set[str])
_FAULTS: Final = StateFile("shares/{}/faults", dict[str, Fault])
_UNMOUNTED: Final = StateFile("shares/{}/unmounted", dict[str, Fault])
_STANDING: Final = StateFile("shares/{}/standing", _Standing)
#: What was wrong when the watcher last asked for a check.
_ANNOUNCED: Final = StateFile("shares/{}/announced", list[str])
#: ctdbd runs no node actions, so its nodes publish what they lack.
_TOPIC: Final = Topic("ctdbpy not served", _Published)
_HAS_PUBLISHED: Final = Marker("not-served.published", Lifetime.LASTING)


def check(
    node: Node,
    service: str,
    paths: Collection[str],
    unmounted: Mapping[str, Condition],
    faults: Mapping[str, Fault],
) -> None:
    """Save what a health check has found. Raises ServiceError if this node's addresses should leave."""
    is_first = not _PATHS.of(service).exists(node)
    _PATHS.of(service).try_write(node, set(paths))
    _FAULTS.of(service).try_write(node, dict(faults))
    all_faults = {**faults, **_save_unmounted(node, service, unmounted)}

    # A node that starts has no clients whom the delay would spare, and must not attract any.
    is_starting = is_first and bool(all_faults) and not _has_addresses(node)
    standing, gained = _compare(node, service, all_faults, is_starting=is_starting)
    if standing.is_due:
        node.warnings.append(f"node {standing.better[0]} serves all that this node does, and more")
        raise ServiceError(all_faults[min(gained or all_faults)].reason)


def check_refused(node: Node, kind: str, served: Collection[str], refused: Mapping[str, Condition]) -> None:
    """Like `check`, for what a server cannot serve although its storage works, as without a library or key.

    kind: SHARES, EXPORTS or TARGETS. served, refused: by their names.
    """
    # Under ctdbd, a peer that publishes nothing may refuse the same.
    faults = {name: Fault(reason, may_be_intended=True) for name, reason in refused.items()}
    check(node, kind, {*served, *refused}, {}, faults)


def on_mounts_changed(
    node: Node, service: str, unmounted: Mapping[str, Condition], mount_points: Collection[str]
) -> None:
    """For the watcher: compare again, and ask for a health check if its result would change.

    mount_points: those that the service uses. Raises ClientError.
    """
    faults = {**(_FAULTS.of(service).read(node) or {}), **_save_unmounted(node, service, unmounted)}
    table = mounts.read_mounts()
    troubles = sorted(unmounted)
    troubles += [f"{at} is read-only" for at in mount_points if at in table and table[at].is_read_only]
    if troubles != (_ANNOUNCED.of(service).read(node) or []):
        if troubles:
            _ANNOUNCED.of(service).write(node, troubles)
        else:
            _ANNOUNCED.of(service).delete(node)
        supervisor.request_check(node)

    was_due = _read_standing(node, service).is_due
    standing, _ = _compare(node, service, faults)
    if standing.is_due != was_due:
        supervisor.request_check(node)


def raise_if_due(node: Node, service: str) -> None:
    """For a check that waits for one share: raise ServiceError if addresses should leave for another."""
    unmounted = _UNMOUNTED.of(service).read(node)
    if unmounted and _read_standing(node, service).is_due:
        raise ServiceError(unmounted[min(unmounted)].reason)


def has_better_peer(node: Node) -> bool:
    """Whether this node's addresses are about to leave, or have left."""
    return any(_read_standing(node, each).better for each in _enabled_services(node))


def list_names(names: Collection[str]) -> str:
    """The first few of these names, for a message."""
    text = ", ".join(f"'{each}'" for each in sorted(names)[:_NAMED_MAX])
    if len(names) > _NAMED_MAX:
        text += f" and {len(names) - _NAMED_MAX} more"
    return text


def list_failed(node: Node, *, asked: list[str]) -> list[str]:
    """The probes that this node fails, with those of the asked ones whose paths it does not serve at all."""
    return sorted(_failed_probes(_read_faults(node)) | (set(asked) - _own_probes(node)))


# -- this node ---------------------------------------------------------------------------------


def _save_unmounted(node: Node, service: str, unmounted: Mapping[str, Condition]) -> dict[str, Fault]:
    faults = {path: Fault(reason) for path, reason in unmounted.items()}
    _UNMOUNTED.of(service).try_write(node, faults)
    return faults


def _enabled_services(node: Node) -> list[str]:
    return [service for service, script in _SCRIPTS.items() if node.is_enabled(script)]


def _read_standing(node: Node, service: str) -> _Standing:
    return _STANDING.of(service).read(node) or _Standing()


def _read_faults(node: Node) -> dict[str, dict[str, Fault]]:
    found = {}
    for service in _enabled_services(node):
        found[service] = (_FAULTS.of(service).read(node) or {}) | (_UNMOUNTED.of(service).read(node) or {})
    return found


def _own_probes(node: Node) -> set[str]:
    """The names of all probes of this node, each as "SERVICE ACCESS PATH"."""
    probes = set()
    for service in _enabled_services(node):
        for path in _PATHS.of(service).read(node) or ():
            probes |= {f"{service} {_READ} {path}", f"{service} {_WRITE} {path}"}
    return probes


def _failed_probes(by_service: Mapping[str, Mapping[str, Fault]]) -> set[str]:
    probes = set()
    for service, faults in by_service.items():
        for path, fault in faults.items():
            probes.add(f"{service} {_WRITE} {path}")
            if not fault.can_read:
                probes.add(f"{service} {_READ} {path}")
    return probes


def _path_of(probe: str) -> str:
    return probe.split(" ", 2)[2]


def _has_path(probe: str) -> bool:
    return probe.partition(" ")[0] not in _REFUSABLE


def _is_local(path: str) -> bool:
    """Whether a path lies on the node's own disk, as those of [printers] and [print$] do."""
    mount = mounts.mount_of(path)
    return mount is not None and (mount.is_local or (mount.is_disk and path.startswith("/var/")))


def _has_addresses(node: Node) -> bool:
    with suppress(ServiceError):
        return bool(addresses.hosted(node))
    return True


# -- comparing ---------------------------------------------------------------------------------


def _compare(
    node: Node, service: str, faults: dict[str, Fault], *, is_starting: bool = False
) -> tuple[_Standing, set[str]]:
    """Ask the peers. Returns the new standing, and the paths of this service that a better peer serves."""
    last = _read_standing(node, service)
    own_failed: set[str] = set()
    peers: Mapping[int, set[str] | None] = {}
    delay_s = DELAY_S
    if faults or _HAS_PUBLISHED.exists(node):
        own_failed = _failed_probes(_read_faults(node) | {service: faults})
        try:
            peers, delay_s = _survey(node, service, faults, own_failed)
        except (ClientError, StoreError):
            peers = dict.fromkeys(last.better)

    gains = _find_gains(node, own_failed, _failed_probes({service: faults}), peers)
    # A peer that is too busy to answer stays what it was. For a node that starts, it counts as better.
    presumed = list(peers) if is_starting else last.better
    silent = [pnn for pnn in presumed if faults and pnn in peers and peers[pnn] is None]
    better = sorted([*gains, *silent])
    standing = _advance(last, better, 0.0 if is_starting else delay_s, is_proven=is_starting or bool(gains))
    try:
        _STANDING.of(service).write(node, standing)
    except CheckError:
        # With a full disk, the delay would begin again at each check.
        standing = _advance(last, better, 0.0, is_proven=bool(gains))
    if standing.better and not standing.is_due and service not in _REFUSABLE:
        mount_watcher.repeat_soon(node, service)
    return standing, {_path_of(probe) for each in gains.values() for probe in each}


def _find_gains(
    node: Node, own_failed: set[str], wanted: set[str], peers: Mapping[int, set[str] | None]
) -> dict[int, set[str]]:
    """For each better peer, the wanted probes that it passes.

    A script fails only for its own paths. It keeps the later scripts from checking theirs again.
    """
    if not peers:
        return {}
    own = {probe: probe not in own_failed for probe in _own_probes(node) | own_failed}
    gains = {}
    for pnn, failed in peers.items():
        if failed is None or wanted <= failed:
            continue
        if comparison.is_better({probe: probe not in failed for probe in own}, own):
            gains[pnn] = wanted - failed
    return gains


def _advance(last: _Standing, better: list[int], delay_s: float, *, is_proven: bool) -> _Standing:
    if not better:
        return _Standing()
    now_s = time.monotonic()
    changed_s = last.changed_s if better == last.better else now_s
    since_s = last.since_s if last.better else now_s
    is_over = now_s >= min(changed_s + delay_s, since_s + DELAY_MAX_S)
    return _Standing(better, changed_s, since_s, is_due=last.is_due or (is_over and is_proven))


# -- the peers ---------------------------------------------------------------------------------


def _survey(
    node: Node, service: str, faults: dict[str, Fault], own_failed: set[str]
) -> tuple[Mapping[int, set[str] | None], float]:
    """The probes that each peer fails, or None if it does not answer; and the delay for that."""
    with node.connect(timeout_s=_TIMEOUT_S) as connection:
        nodes = Cluster(connection).nodes()
        healthy = [each.pnn for each in nodes if not each.flags and each.pnn != connection.pnn]
        profiles = profiles_of(connection)
        published = [pnn for pnn in healthy if pnn not in profiles]
        # A node that serves nothing must not take the addresses of one that is unhealthy for another reason.
        passed = filter(_has_path, _own_probes(node) - own_failed)
        serves_nothing = service not in _REFUSABLE and all(_is_local(_path_of(each)) for each in passed)
        ignored = NodeFlag.UNHEALTHY if serves_nothing else NodeFlag(0)
        rivals = [each.pnn for each in nodes if not each.flags & ~ignored and each.pnn != connection.pnn]
        rivals += _sharing_our_faults(nodes, profiles, connection.pnn, service, besides=rivals)
        peers = _ask(
            connection, [pnn for pnn in rivals if pnn in profiles], _failed_probes({service: faults})
        )
        if profiles and not published and not _HAS_PUBLISHED.exists(node):
            return peers, DELAY_S

        by_pnn = _publish(node, connection, own_failed)
        # A peer with other scripts publishes nothing, and may have the same snapshot.
        doubtful = _failed_probes({service: {path: e for path, e in faults.items() if e.may_be_intended}})
        for pnn in published:
            peers[pnn] = doubtful.union(by_pnn.get(pnn, ()))
        return peers, DELAY_MAX_S


def _sharing_our_faults(
    nodes: Iterable[NodeEntry], profiles: Mapping[int, Profile], pnn: int, service: str, *, besides: list[int]
) -> list[int]:
    """The nodes that are unhealthy only for scripts that fail here, too, and not for that of this service."""
    if pnn not in profiles:
        return []
    shared = profiles[pnn].faults.failed - {_SCRIPTS[service]}
    found = []
    for node in nodes:
        if node.flags == NodeFlag.UNHEALTHY and node.pnn in profiles and node.pnn not in (pnn, *besides):
            faults = profiles[node.pnn].faults
            if faults and faults.failed <= shared:
                found.append(node.pnn)
    return found


def _ask(connection: Connection, pnns: list[int], probes: set[str]) -> dict[int, set[str] | None]:
    """Have these nodes run the probes now. Their last checks could be older than a fault that all share."""
    if not (pnns and probes):
        return {}
    directories = {}
    for probe in filter(_has_path, probes):
        is_file = probe.startswith("iscsi ")
        directories[probe] = os.path.dirname(_path_of(probe)) if is_file else _path_of(probe)
    paths = sorted(set(directories.values()))[:_MEASURED_MAX]
    measured, _ = node_actions.ask_nodes(connection, pnns, MEASURE_SPACE.name, {"paths": paths}, _TIMEOUT_S)
    listed, _ = node_actions.ask_nodes(
        connection, pnns, LIST_FAILED_DIRECTORIES.name, {"asked": sorted(probes)}, _TIMEOUT_S
    )

    peers: dict[int, set[str] | None] = dict.fromkeys(pnns)
    for pnn, answer in measured.items():
        spaces = dict(zip(paths, answer, strict=True))
        # A node of an older release lists nothing. It is healthy only while it lacks nothing.
        failed = peers[pnn] = set(listed.get(pnn, ()))
        if pnn not in listed:
            failed.update(probes - directories.keys())
        for probe, directory in directories.items():
            if not _passes(probe, spaces.get(directory), has_listed=pnn in listed):
                failed.add(probe)
    return peers


def _passes(probe: str, measured: space.Space | None, *, has_listed: bool) -> bool:
    if measured is None:
        return has_listed
    if measured["error"] or (not has_listed and measured.get("is_on_root", True)):
        return False
    return probe.split()[1] == _READ or not measured["is_read_only"]


def _publish(node: Node, connection: Connection, failed: set[str]) -> dict[int, frozenset[str]]:
    """Store the probes that this node fails, and return those of all nodes."""
    if not failed:
        _TOPIC.withdraw(connection)
        _HAS_PUBLISHED.delete(node)
        return {}
    _HAS_PUBLISHED.set(node)
    own = _Published(connection.pnn, frozenset(failed))
    items = _TOPIC.read(connection)
    if own not in items:
        items = _TOPIC.update(connection, lambda latest: [*(e for e in latest if e.pnn != own.pnn), own])
    return {each.pnn: each.failed for each in items}

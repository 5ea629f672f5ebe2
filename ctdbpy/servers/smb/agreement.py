# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks that the nodes' Sambas agree on what each reads from its own host: smb.conf, accounts, devices.

Each node publishes that in one record of ctdb.tdb, and only when it has changed. So a health check usually
compares a few numbers with those of the last one, and asks no other node.
"""

from __future__ import annotations

import os
import time
import zlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CheckError, ClientError, ServiceError, StoreError
from ctdbpy.runtime import addresses, checks, script_database
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.script_database import Topic
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.facts import compare
from ctdbpy.servers.facts.file_ids import DEVICE, FileIds
from ctdbpy.servers.facts.published import DOMAIN_USERS, SambaFacts
from ctdbpy.servers.smb import accounts, configuration_cache, file_ids, testparm
from ctdbpy.servers.smb.file_ids import ExposedShares
from ctdbpy.servers.smb.smb_conf import MANAGED, MODULES, SambaConfiguration
from ctdbpy.servers.storage import space
from ctdbpy.wire.controls import Control
from ctdbpy.wire.nodes import NodeEntry
from ctdbpy.wire.records import db_id_of

_SAMBAS: Final = Topic("ctdbpy served", SambaFacts)
_DAEMON_TIMEOUT_S, _PROGRAM_TIMEOUT_S = 2, 10
_WINBIND: Final = "49.winbind"
_DOMAIN_INTERVAL_S: Final = 300
#: The last one changes with each package of a library.
_ACCOUNT_FILES: Final = ("/etc/passwd", "/etc/group", "/etc/nsswitch.conf", "/etc/ld.so.cache")
#: These decide who gets which files. Those of [global] also count for the shares in the registry.
_COMPARED: Final = (
    *("path", "available", "read only", "guest ok", "force user", "force group", MODULES, "posix locking"),
    *("valid users", "invalid users", "admin users", "read list", "write list", "hosts allow", "hosts deny"),
    *("map to guest", "veto files", "fileid:algorithm", "fileid:mapping"),
)
_NOT_FILE_SHARES: Final = ("printers", "print$")


@dataclass(frozen=True, slots=True)
class _Inputs:
    """Checksums of what this node's facts, and their comparison, depend on."""

    shares: int
    users: int
    cluster: int


@dataclass(frozen=True, slots=True)
class _Comparison:
    """The last comparison, which holds for as long as its inputs do.

    lacking: an account that this node lacks, and a healthy node has.
    peer_devices: those that the other nodes have published. unpublished: the active nodes without any.
    """

    inputs: _Inputs
    own: SambaFacts
    differences: list[Condition]
    lacking: Condition | None
    peer_devices: list[FileIds]
    unpublished: list[int]


_LAST: Final = StateFile("samba/comparison", _Comparison)


def check(node: Node, configuration: SambaConfiguration, *, has_storage: bool) -> None:
    """Report differences. Raises ServiceError to keep a node that would refuse users from a first address.

    has_storage: the directories of the shares have just answered. Otherwise this does not touch them.
    """
    exposed = file_ids.find_exposed(configuration) if has_storage else []
    devices = file_ids.observe_devices(exposed)
    result = _LAST.read(node)
    # During a recovery, or if a program hangs, the last result holds.
    with (
        checks.tolerate_check_errors(node),
        suppress(ClientError, StoreError),
        node.connect(timeout_s=_DAEMON_TIMEOUT_S) as connection,
    ):
        result = _compare_if_changed(node, connection, configuration, devices or None, result)
        if result is not None:
            _LAST.write(node, result)

    node.conditions.extend(_describe_unshared_locks(exposed, devices, _peer_devices(node, result, exposed)))
    if result is None:
        return
    if result.lacking and addresses.public(node) and not addresses.hosted(node):
        raise ServiceError(result.lacking)
    node.conditions.extend(result.differences)


def withdraw(node: Node) -> None:
    """Take this node out of the record, because it no longer runs Samba. Raises CtdbpyError."""
    with node.connect(timeout_s=_DAEMON_TIMEOUT_S) as connection:
        _SAMBAS.withdraw(connection)


# -- comparing ---------------------------------------------------------------------------------


def _compare_if_changed(
    node: Node,
    connection: Connection,
    configuration: SambaConfiguration,
    devices: FileIds | None,
    last: _Comparison | None,
) -> _Comparison | None:
    """Repeat the parts of the last comparison whose inputs have changed."""
    seqnum = script_database.seqnum(connection)
    nodes = Cluster(connection).nodes()
    if seqnum is None or connection.pnn not in active(nodes):
        return last
    inputs = _Inputs(
        shares=configuration_cache.version(node),
        users=_checksum(_account_sources(node, connection)),
        cluster=_checksum([seqnum, [each.flags for each in nodes]]),
    )

    own = replace(last.own, devices=devices) if last else SambaFacts(connection.pnn, {}, {}, devices)
    try:
        if last is None or inputs.shares != last.inputs.shares:
            own = replace(own, shares=_observe_shares())
        # A directory service may have a lacking account by now.
        if last is None or inputs.users != last.inputs.users or last.lacking:
            own = replace(own, users=_observe_users(node, configuration, own.users))
    except ServiceError as error:
        raise CheckError(str(error)) from None

    if last is not None and (inputs, own) == (last.inputs, last.own):
        return last
    return _compare(inputs, own, _SAMBAS.publish(connection, own), nodes)


def _compare(
    inputs: _Inputs, own: SambaFacts, sambas: list[SambaFacts], nodes: Sequence[NodeEntry]
) -> _Comparison:
    healthy = {node.pnn for node in nodes if not node.flags}
    devices = {each.pnn: each.devices for each in sambas if each.devices and each.pnn != own.pnn}
    return _Comparison(
        inputs,
        own,
        differences=list(compare.samba_differences(own, sambas[0])),
        lacking=compare.find_lacking_account(own, [each for each in sambas if each.pnn in healthy]),
        peer_devices=list(devices.values()),
        unpublished=[pnn for pnn in active(nodes, without=own.pnn) if pnn not in devices],
    )


def _describe_unshared_locks(
    exposed: list[ExposedShares], own: FileIds, peers: list[FileIds]
) -> Iterator[Condition]:
    """One condition for each file system that has another device number on another node."""
    differing = {at for peer in peers for at in compare.differing_mounts(own, peer)}
    for each in exposed:
        if each.mount.mount_point in differing:
            first, *others = each.names
            more = f"(and {len(others)} more)" if others else ""
            yield codes.SHARE_LOCKS_UNSHARED(share=first, more=more)


def _peer_devices(node: Node, last: _Comparison | None, exposed: list[ExposedShares]) -> list[FileIds]:
    """The devices of the other nodes.

    A node publishes none if it runs an older release, or has 00.ctdb or the share check off. It is asked.
    """
    found = list(last.peer_devices) if last else []
    paths = [each.directory for each in exposed]
    answers = space.ask_peers(node, "samba/devices", paths, only=last.unpublished if last else None)
    for each in exposed:
        for answer in answers[each.directory]:
            if "device" in answer:
                found.append({each.mount.mount_point: {DEVICE: str(answer["device"])}})
    return found


# -- observing ---------------------------------------------------------------------------------


def _observe_shares() -> dict[str, dict[str, str]]:
    """The sections that come from this host's files. Those in the registry are the same for all nodes."""
    files = testparm.read_without_registry_shares(timeout_s=_PROGRAM_TIMEOUT_S)
    shares = {}
    for name, section in files.sections.items():
        if name.lower() not in _NOT_FILE_SHARES and MANAGED not in section:
            shares[name.lower()] = {each: section[each] for each in _COMPARED if section.get(each)}
    return shares


def _observe_users(node: Node, configuration: SambaConfiguration, earlier: dict[str, str]) -> dict[str, str]:
    users = accounts.describe_local(accounts.samba_users(configuration))
    if node.is_enabled(_WINBIND):
        # While winbindd has no answer, its last one holds.
        domain_users = accounts.describe_domain_users() or earlier.get(DOMAIN_USERS)
        if domain_users:
            users[DOMAIN_USERS] = domain_users
    return users


def _account_sources(node: Node, connection: Connection) -> list[object]:
    sources: list[object] = [connection.try_ask(Control.GET_DB_SEQNUM, db_id_of("passdb.tdb"))]
    sources += [os.stat(each).st_ctime_ns for each in _ACCOUNT_FILES if os.path.exists(each)]
    if node.is_enabled(_WINBIND):
        # Nothing on this host shows a change in the domain.
        sources.append(time.monotonic() // _DOMAIN_INTERVAL_S)
    return sources


def _checksum(value: object) -> int:
    return zlib.crc32(ascii(value).encode())

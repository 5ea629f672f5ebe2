# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks that the nodes' Sambas agree on what each reads from its own host: file ids, smb.conf and accounts.

Each node publishes that in one record of the desired state's database, and only when it has changed. So a
health check usually compares a few numbers with those of the last one, and asks no other node.
"""

from __future__ import annotations

import json
import os
import zlib
from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypedDict

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CheckError, ClientError, ServiceError, StoreError
from ctdbpy.services.runtime import commands, configured, state
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import accounts, file_ids
from ctdbpy.services.smb.smb_conf import MODULES, SambaConfiguration
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import PLANNED_CHANGES
from ctdbpy.wire.records import db_id_of

_KEY: Final = b"served"
_DAEMON_TIMEOUT_S, _PROGRAM_TIMEOUT_S = 2, 10
_PASSWD, _GROUP = Path("/etc/passwd"), Path("/etc/group")
#: These decide who gets which files.
_COMPARED: Final = (
    *("path", "available", "read only", "guest ok", "force user", "force group", MODULES),
    *("valid users", "invalid users", "admin users", "read list", "write list", "hosts allow", "hosts deny"),
)
_NOT_FILE_SHARES: Final = ("global", "printers", "print$")
_NO_ACCOUNT: Final = "no account"


class Served(TypedDict):
    """One node's Samba. file_ids: see `file_ids.computed`. shares: those in smb.conf, with their parameters.

    users: the ids of each local user of Samba, as words.
    """

    pnn: int
    file_ids: dict[str, str]
    shares: dict[str, dict[str, str]]
    users: dict[str, str]


def check(event: ScriptEvent, configuration: SambaConfiguration) -> None:
    """Raise ServiceError if this node would not see the others' locks. Other differences are warnings."""
    file = event.state_dir("samba") / "agreement"
    last = state.read_dict(file)
    now = dict(last)
    try:
        # During a recovery the last result holds.
        with (
            suppress(ClientError, StoreError),
            Connection(configured.daemon_socket(event), timeout_s=_DAEMON_TIMEOUT_S) as connection,
        ):
            _refresh(event, connection, configuration, now)
        if now != last:
            state.write(file, now)
    finally:
        for each in now.get("found", ()):
            condition = codes.CATALOGUE[each[0]](**each[1])
            if condition.code == codes.FILE_IDS_DIFFER:
                raise ServiceError(condition)
            # An administrator changes one node after the other, and the others may not have published yet.
            if each in last.get("found", ()):
                event.conditions.append(condition)


def published(record: list[Served], own: Served, members: Collection[int]) -> list[Served]:
    """The record with what this node serves. Its order is that in which the nodes have got their file ids.

    A node that is away loses its place, so that it cannot displace those that have served meanwhile.
    """
    record = [each for each in record if each["pnn"] in members]
    before = next((each["file_ids"] for each in record if each["pnn"] == own["pnn"]), None)
    if before is not None and all(
        before.get(place, value) == value for place, value in own["file_ids"].items()
    ):
        return [own if each["pnn"] == own["pnn"] else each for each in record]
    return [*(each for each in record if each["pnn"] != own["pnn"]), own]


def differences(record: list[Served], own: Served) -> Iterator[Condition]:
    """How a node of the record differs from the first one. Of each kind, one difference is named."""
    for place, here in sorted(own["file_ids"].items()):
        first = next(each for each in record if place in each["file_ids"])
        if (there := first["file_ids"][place]) != here:
            algorithm, _, mount_point = place.partition(" ")
            yield codes.FILE_IDS_DIFFER(
                algorithm=algorithm, mount_point=mount_point, here=here, peer=first["pnn"], there=there
            )
            break
    first = record[0]
    for name in sorted(own["shares"].keys() | first["shares"].keys()):
        ours, theirs = own["shares"].get(name), first["shares"].get(name)
        if ours != theirs:
            if ours is None or theirs is None:
                how = f"is missing on node {own['pnn'] if ours is None else first['pnn']}"
            else:
                parameter = min(ours.items() ^ theirs.items())[0]
                how = f"has another {parameter!r} on node {own['pnn']} than on node {first['pnn']}"
            yield codes.SHARES_DIFFER(share=name, how=how)
            break
    for name, here in sorted(own["users"].items()):
        if (there := first["users"].get(name, here)) != here:
            yield codes.USERS_DIFFER(user=name, here=here, peer=first["pnn"], there=there)
            break


def _refresh(
    event: ScriptEvent, connection: Connection, configuration: SambaConfiguration, known: dict[str, Any]
) -> None:
    """Repeat the parts of the last check whose inputs have changed."""
    shared, passwords = (
        connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(each))
        for each in ("ctdbpy_shares.tdb", "passdb.tdb")
    )
    if shared is None or connection.pnn not in (nodes := active(Cluster(connection).nodes())):
        return
    inputs = {
        "shares": zlib.crc32(repr(configuration.sections).encode()),
        "users": [passwords, *(os.stat(each).st_ctime_ns for each in (_PASSWD, _GROUP))],
        "file_ids": (ids := file_ids.computed(configuration)),
        "cluster": [shared, nodes],
    }
    if changed := {name for name, value in inputs.items() if value != known.get("inputs", {}).get(name)}:
        own = Served(
            pnn=connection.pnn,
            file_ids=ids,
            shares=_shares() if "shares" in changed else known["own"]["shares"],
            users=_users(configuration) if "users" in changed else known["own"]["users"],
        )
        found = differences(_exchange(event, connection, own, nodes), own)
        known |= {
            "inputs": inputs,
            "own": own,
            "found": [[each.code.name, dict(each.facts)] for each in found],
        }


def _exchange(event: ScriptEvent, connection: Connection, own: Served, nodes: list[int]) -> list[Served]:
    # Imported here, because few health checks need them.
    from ctdbpy.client.quorum import profiles_of
    from ctdbpy.services.storage import share_database

    # A node that has gone back to an older release no longer updates its part.
    profiles = profiles_of(connection)
    members = {own["pnn"], *(n for n in nodes if n in profiles and PLANNED_CHANGES in profiles[n].features)}
    record: list[Served] = json.loads(share_database.fetch(event, _KEY)[_KEY] or "[]")
    if own not in record:
        with share_database.transaction(connection) as transaction:
            record = published(json.loads(transaction.fetch(_KEY) or "[]"), own, members)
            transaction.store(_KEY, json.dumps(record).encode())
    return [each for each in record if each["pnn"] in members]


def _shares() -> dict[str, dict[str, str]]:
    files = SambaConfiguration.parse(_output("testparm", "-s", "--option=registry shares=no"))
    return {
        name.lower(): {each: text for each in _COMPARED if (text := files.text(name, each))}
        for name in files.sections
        if name.lower() not in _NOT_FILE_SHARES
    }


def _users(configuration: SambaConfiguration) -> dict[str, str]:
    """This reads the host's own files. A directory service tells all nodes the same, and may hang."""
    if configuration.value("global", "passdb backend") != "tdbsam":
        return {}
    gids = defaultdict(set)
    for group, _, gid, members, *_ in _rows(_GROUP):
        if accounts.is_for_people(group, int(gid)):
            for member in members.split(","):
                gids[member].add(gid)
    ids = {
        name: f"uid {uid} and the groups {', '.join([gid, *sorted(gids[name] - {gid})])}"
        for name, _, uid, gid, *_ in _rows(_PASSWD)
    }
    names = (line.partition(":")[0] for line in _output("pdbedit", "--list").splitlines())
    return {name: ids.get(name, _NO_ACCOUNT) for name in names}


def _rows(path: Path) -> Iterator[list[str]]:
    rows = (line.split(":") for line in path.read_text(encoding="utf-8", errors="replace").splitlines())
    return (row for row in rows if len(row) > 3 and row[2].isdecimal())


def _output(*argv: str) -> str:
    try:
        return commands.run(argv, timeout_s=_PROGRAM_TIMEOUT_S).output
    except ServiceError as error:
        raise CheckError(str(error)) from None

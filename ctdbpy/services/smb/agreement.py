# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks that the nodes' Sambas agree on what each reads from its own host: smb.conf and the accounts.

Each node publishes that in one record of ctdb.tdb, and only when it has changed. So a health check usually
compares a few numbers with those of the last one, and asks no other node.
"""

from __future__ import annotations

import os
import time
import zlib
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Any, Final, TypedDict

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.conditions import codes, encoding
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CheckError, ClientError, ServiceError, StoreError
from ctdbpy.services.runtime import addresses, checks, configured, state
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import accounts, configuration_cache, testparm
from ctdbpy.services.smb.accounts import NO_ACCOUNT
from ctdbpy.services.smb.smb_conf import MANAGED, MODULES, SambaConfiguration
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

#: In `Served.users`, this stands for the group Domain Users. No user has such a name.
DOMAIN_USERS: Final = ":domain"
_KEY: Final = b"ctdbpy served"
_DAEMON_TIMEOUT_S, _PROGRAM_TIMEOUT_S = 2, 10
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


class Served(TypedDict):
    """One node's Samba. shares: the sections of smb.conf. users: the ids of each local user, as words."""

    pnn: int
    shares: dict[str, dict[str, str]]
    users: dict[str, str]


def check(event: ScriptEvent) -> None:
    """Report differences. Raises ServiceError to keep a node that would refuse users from a first address."""
    file = event.state_dir("samba") / "agreement"
    last = state.read_dict(file)
    now = dict(last)
    # During a recovery, or if a program hangs, the last result holds.
    with (
        checks.tolerate_check_errors(event),
        suppress(ClientError, StoreError),
        Connection(configured.daemon_socket(event), timeout_s=_DAEMON_TIMEOUT_S) as connection,
    ):
        _refresh(event, connection, now)
    if now != last:
        state.write(file, now)
    if now.get("lack") and addresses.public(event) and not addresses.hosted(event):
        raise ServiceError(encoding.decode(now["lack"]))
    event.conditions.extend(map(encoding.decode, now.get("found", ())))


def withdraw(event: ScriptEvent) -> None:
    """Take this node out of the record, because it no longer runs Samba. Raises CtdbpyError."""
    from ctdbpy.services.runtime import script_database

    with Connection(configured.daemon_socket(event), timeout_s=_DAEMON_TIMEOUT_S) as connection:
        if any(each["pnn"] == connection.pnn for each in script_database.read(connection, _KEY)):
            script_database.update(
                connection, _KEY, lambda record: [e for e in record if e["pnn"] != connection.pnn]
            )


def differences(own: Served, other: Served) -> Iterator[Condition]:
    """How a node differs from another. Of each kind, one difference is named."""
    for name in sorted(own["shares"].keys() | other["shares"].keys()):
        ours, theirs = own["shares"].get(name), other["shares"].get(name)
        if ours != theirs:
            if ours is None or theirs is None:
                how = f"is missing on node {own['pnn'] if ours is None else other['pnn']}"
            else:
                parameter = min(ours.items() ^ theirs.items())[0]
                how = f"has another {parameter!r} on node {own['pnn']} than on node {other['pnn']}"
            yield codes.SHARES_DIFFER(share=name, how=how)
            break
    if names := [name for name, here in own["users"].items() if other["users"].get(name, here) != here]:
        yield _describe_user(min(names), own, other)


def find_lack(own: Served, healthy: Collection[Served]) -> Condition | None:
    """An account that a node lacks, if one of these nodes has it, and all of the node's other accounts."""
    for other in healthy:
        common = own["users"].keys() & other["users"].keys()
        ours, theirs = (
            {name for name in common if each["users"][name] == NO_ACCOUNT} for each in (own, other)
        )
        if ours > theirs:
            return _describe_user(min(ours - theirs), own, other)
    return None


def _describe_user(name: str, own: Served, other: Served) -> Condition:
    here, there = own["users"][name], other["users"][name]
    if name == DOMAIN_USERS:
        return codes.DOMAIN_USERS_DIFFER(here=here, peer=other["pnn"], there=there)
    return codes.USERS_DIFFER(user=name, here=here, peer=other["pnn"], there=there)


def _refresh(event: ScriptEvent, connection: Connection, known: dict[str, Any]) -> None:
    """Repeat the parts of the last check whose inputs have changed."""
    shared, passwords = (
        connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(each)) for each in ("ctdb.tdb", "passdb.tdb")
    )
    nodes = Cluster(connection).nodes()
    if shared is None or connection.pnn not in active(nodes):
        return
    text = configuration_cache.text(event)
    files = [os.stat(each).st_ctime_ns for each in _ACCOUNT_FILES if os.path.exists(each)]
    is_member = event.is_enabled("49.winbind")
    inputs = {
        "shares": zlib.crc32(text.encode()),
        "users": [passwords, files, is_member and time.monotonic() // _DOMAIN_INTERVAL_S],
        "cluster": [shared, [each.flags for each in nodes]],
    }
    changed = {name for name, value in inputs.items() if value != known.get("inputs", {}).get(name)}
    if known.get("lack"):
        changed.add("users")  # A directory service may have the account by now.
    if not changed:
        return
    own: Served = known.get("own", {"pnn": connection.pnn, "shares": {}, "users": {}}).copy()
    try:
        if "shares" in changed:
            own["shares"] = _shares()
        if "users" in changed:
            domain = is_member and (accounts.describe_domain_users() or own["users"].get(DOMAIN_USERS))
            names = accounts.samba_users(SambaConfiguration.parse(text))
            own["users"] = accounts.describe_local(names) | ({DOMAIN_USERS: domain} if domain else {})
    except ServiceError as error:
        raise CheckError(str(error)) from None
    from ctdbpy.services.runtime import script_database  # Few health checks need it.

    record, is_changed = script_database.exchange(connection, _KEY, own)
    for each in record[:-1] if is_changed else ():
        # An administrator changes one node after the other. The warning ends when all have published that.
        connection.tell(Control.CHECK_HEALTH, destnode=each["pnn"])
    lack = find_lack(
        own, [each for each in record for node in nodes if node.pnn == each["pnn"] and not node.flags]
    )
    found = list(map(encoding.encode, differences(own, record[0])))
    known |= {"inputs": inputs, "own": own, "found": found, "lack": lack and encoding.encode(lack)}


def _shares() -> dict[str, dict[str, str]]:
    files = testparm.read_without_registry_shares(timeout_s=_PROGRAM_TIMEOUT_S)
    return {
        name.lower(): {each: text for each in _COMPARED if (text := section.get(each))}
        for name, section in files.sections.items()
        if name.lower() not in _NOT_FILE_SHARES and MANAGED not in section
    }

# SPDX-License-Identifier: GPL-3.0-or-later
"""The record that `ctdbctl domain join` keeps in a persistent database, so that every node can follow it."""

from __future__ import annotations

import ipaddress
import json
import re
from typing import Final, NotRequired, TypedDict

from ctdbpy.client import databases
from ctdbpy.client.connection import Connection
from ctdbpy.client.presence import local_path
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import ServiceError
from ctdbpy.runtime.node import Node
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.records import RecordHeader

#: 00.ctdb.script looks for a file with this name.
_DATABASE: Final = "ctdbpy_domain.tdb"
_KEY: Final = b"membership"
_TIMEOUT_S: Final = 10.0
_LABEL: Final = r"[A-Za-z0-9](?:[A-Za-z0-9-]{0,61}[A-Za-z0-9])?"
_NETBIOS_NAME_MAX: Final = 15
#: The C library ignores further name servers.
_DNS_SERVERS_MAX: Final = 3


class Membership(TypedDict):
    """The cluster's place in a domain.

    name: the computer account, which all nodes share.
    is_complete: false during a join or a leave. The record then has `process`: the node and pid of that
    command. During a join it also has `after_revision`: the revision of the desired state when it began.
    replaced: what the registry had for each parameter that the join has set; None if it had nothing.
    """

    realm: str
    workgroup: str
    name: str
    dns_servers: list[str]
    registers_dns: bool
    is_complete: bool
    replaced: dict[str, str | None]
    process: NotRequired[list[int]]
    after_revision: NotRequired[int]


def completed(membership: Membership) -> Membership:
    """The record without what it has only during a change."""
    complete = membership.copy()
    complete.pop("process", None)
    complete.pop("after_revision", None)
    complete["is_complete"] = True
    return complete


def dns_name(membership: Membership) -> str:
    """The name by which clients reach the cluster."""
    return f"{membership['name']}.{membership['realm']}".lower()


def validate(membership: Membership) -> None:
    """Raise ServiceError unless all values are safe in configuration files and as arguments."""
    realm, workgroup, name = membership["realm"], membership["workgroup"], membership["name"]
    if not re.fullmatch(rf"{_LABEL}(\.{_LABEL})+", realm):
        raise ServiceError(f"cannot use the realm {realm!r}: give the domain's DNS name, as ad.example.com")
    if not re.fullmatch(r"(\w[\w.&-]{0,14})?", workgroup):
        raise ServiceError(f"cannot use the workgroup {workgroup!r}: it has unusual characters")
    if not re.fullmatch(_LABEL, name) or len(name) > _NETBIOS_NAME_MAX or name.isdecimal():
        raise ServiceError(f"cannot use the name {name!r}: give up to 15 letters, digits and hyphens")
    if len(membership["dns_servers"]) > _DNS_SERVERS_MAX:
        raise ServiceError(f"cannot use more than {_DNS_SERVERS_MAX} DNS servers")
    for server in membership["dns_servers"]:
        try:
            # Python accepts any text as the scope of an IPv6 address.
            ipaddress.ip_address("" if "%" in server else server)
        except ValueError:
            raise ServiceError(f"cannot use the DNS server {server!r}: give its IP address") from None


def connect(node: Node) -> Connection:
    """A connection to this node's daemon. Raises ClientError."""
    return node.connect(timeout_s=_TIMEOUT_S)


def read(node: Node) -> Membership | None:
    """This node's copy of the record. None if `domain join` was not used. Raises CtdbpyError."""
    with connect(node) as connection:
        if local_path(connection, _DATABASE) is None:
            return None
        database = databases.find_database(connection, _DATABASE)
        with databases.read_locked(connection, database) as tdb:
            return _parse((tdb.fetch(_KEY) or b"")[RecordHeader.SIZE :])


def replace(node: Node, old: Membership | None, new: Membership | None) -> None:
    """Replace the record on all nodes, unless another command has changed it. Raises CtdbpyError."""
    if new:
        validate(new)
    with connect(node) as connection:
        database = databases.attach(connection, _DATABASE, DbFlag.PERSISTENT)
        with Transaction(connection, database, limit_s=_TIMEOUT_S) as transaction:
            if _parse(transaction.fetch(_KEY)) != old:
                raise ServiceError("another command is changing the domain membership")
            transaction.store(_KEY, json.dumps(new).encode() if new else b"")


def _parse(value: bytes) -> Membership | None:
    if not value:
        return None
    try:
        membership: Membership = json.loads(value)
        if membership.keys() >= Membership.__annotations__.keys() - {"process", "after_revision"}:
            validate(membership)
            return membership
    except (ValueError, TypeError, AttributeError):
        pass
    raise ServiceError(f"cannot read {_DATABASE}: its record is damaged; restore it from a backup")

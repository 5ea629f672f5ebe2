# SPDX-License-Identifier: GPL-3.0-or-later
"""The table of all kinds of entries, and their values for code outside this package.

To add a kind, write its module in `kinds`, and list it here.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ctdbpy.errors import InvalidArgument
from ctdbpy.nas import compat
from ctdbpy.nas.core.kind import Kind
from ctdbpy.nas.core.value import (
    ISCSI,
    LOCK_FORWARDING,
    NFS,
    NODE,
    SAMBA,
    WINBIND,
    Changes,
    Fields,
    Switch,
    Value,
    select,
)
from ctdbpy.nas.kinds.account.kind import AccountKind
from ctdbpy.nas.kinds.account.model import Account, Group, NextId, User
from ctdbpy.nas.kinds.export.kind import ExportKind
from ctdbpy.nas.kinds.export.model import Export
from ctdbpy.nas.kinds.multiprotocol import Multiprotocol
from ctdbpy.nas.kinds.receiver import Receiver, ReceiverKind
from ctdbpy.nas.kinds.samba_setup import SambaSetup, SambaSetupKind
from ctdbpy.nas.kinds.service import Service, ServiceKind
from ctdbpy.nas.kinds.share.handles import Continuous, LocalOpenIds
from ctdbpy.nas.kinds.share.kind import ShareKind
from ctdbpy.nas.kinds.share.model import Share
from ctdbpy.nas.kinds.target.kind import TargetKind
from ctdbpy.nas.kinds.target.model import Lun, Target

__all__ = [
    "ISCSI",
    "LOCK_FORWARDING",
    "NFS",
    "NODE",
    "SAMBA",
    "WINBIND",
    "Account",
    "Changes",
    "Continuous",
    "Export",
    "Fields",
    "Group",
    "LocalOpenIds",
    "Lun",
    "NextId",
    "Receiver",
    "SambaSetup",
    "Service",
    "Share",
    "Switch",
    "Target",
    "User",
    "Value",
    "select",
]

#: Each stage goes through the kinds in this order. Accounts come first, because the others name them.
#: Services come after all that their servers read at the start.
KINDS: Final[tuple[Kind, ...]] = (
    AccountKind(),
    SambaSetupKind(),
    ShareKind(),
    ExportKind(),
    Multiprotocol(),
    TargetKind(),
    ServiceKind(),
    ReceiverKind(),
)
#: The classes of values, by the first part of their keys.
CLASSES: Final = {each.KIND: each for kind in KINDS for each in kind.CLASSES}
#: The fields that are found out when an entry is added, because they depend on the hosts.
DERIVED: Final = ("fileid", "admins", "primary_group", "fsal", "replaces_section", "sids")


def encode(value: Value) -> Fields:
    """A value as it is stored."""
    return value.to_fields() | compat.older_fields(value)


def decode(key: str, stored: Fields | None) -> Value | None:
    """The value of an entry. None if it has none, or if its kind is one of a later release."""
    kind = CLASSES.get(key.partition("/")[0])
    if kind is None or stored is None:
        return None
    return kind.from_fields(compat.present_fields(stored))


def encode_changes(changes: Changes) -> dict[str, Fields | None]:
    """A change for a node action."""
    return {key: None if value is None else encode(value) for key, value in changes.items()}


def decode_changes(changes: Mapping[str, Fields | None]) -> dict[str, Value | None]:
    """The values of a request. Raises InvalidArgument."""
    values = {}
    for key, stored in changes.items():
        value = decode(key, stored)
        if stored is not None and (value is None or value.key != key):
            raise InvalidArgument(f"cannot change {key!r}: this node's release does not know such an entry")
        values[key] = value
    return values

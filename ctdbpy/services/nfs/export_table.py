# SPDX-License-Identifier: GPL-3.0-or-later
"""The exports of `ctdbctl export`: their record in the database, and their text for each NFS server."""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Iterable
from typing import Final, TypedDict

from ctdbpy.errors import CheckError, InvalidArgument
from ctdbpy.services.storage.shared_directory import normalize

KEY: Final = b"exports"
#: Lower ids are left to exports that are made by hand. NFS-Ganesha's ids have 16 bits.
IDS: Final = range(1000, 1 << 16)
_HEADER: Final = (
    "# Written from the cluster's database. Use 'ctdbctl export': changes here are overwritten.\n"
)
#: A host name, also with wildcards, or a netgroup.
_NAME: Final = re.compile(r"[A-Za-z*?][\w.*?-]{0,252}|@[A-Za-z][\w.-]{0,252}", re.ASCII)


class Export(TypedDict):
    """An export. export_id: part of each file handle, so it is the same on all nodes and never reused."""

    path: str
    export_id: int
    clients: list[str]
    read_only: bool
    root_squash: bool


class ExportTable(TypedDict):
    """The record."""

    next_id: int
    exports: list[Export]


def decode(record: bytes) -> ExportTable:
    """Parse and check the record, which may be empty. Raises CheckError."""
    if not record:
        return ExportTable(next_id=IDS.start, exports=[])
    try:
        table: ExportTable = json.loads(record)
        for each in table["exports"]:
            each["path"], each["export_id"] = normalize(each["path"]), int(each["export_id"])
            each["clients"] = normalize_clients(each["clients"])
            each["read_only"], each["root_squash"] = bool(each["read_only"]), bool(each["root_squash"])
    except (ValueError, TypeError, KeyError, AttributeError, InvalidArgument) as error:
        raise CheckError(f"cannot read the exports in the cluster's database: {error}") from None
    return table


def normalize_clients(clients: Iterable[str]) -> list[str]:
    """Clients in a form that both servers read alike. Raises InvalidArgument."""
    found = []
    for client in clients:
        try:
            network = ipaddress.ip_network(client)
        except ValueError:
            network = None
        if network is not None and "%" not in client and not network.network_address.is_unspecified:
            found.append(str(network.network_address if network.num_addresses == 1 else network))
        elif _NAME.fullmatch(client):
            found.append(client)
        else:
            raise InvalidArgument(
                f"cannot export to {client!r}: give an address, a network such as 192.0.2.0/24, "
                "a host name, @NETGROUP, or '*' for all"
            )
    if not found:
        raise InvalidArgument("cannot export to no client: give a network such as 192.0.2.0/24")
    return list(dict.fromkeys(found))


def format_for_ganesha(exports: Iterable[Export]) -> str:
    """EXPORT blocks. Source: ganesha-export-config(8)."""
    text = _HEADER
    for each in exports:
        number, path, clients = each["export_id"], each["path"], ", ".join(each["clients"])
        squash = "Root_Squash" if each["root_squash"] else "No_Root_Squash"
        access = "RO" if each["read_only"] else "RW"
        text += (
            "EXPORT {\n"
            f"    Export_Id = {number}; Filesystem_Id = {number}.0;\n"
            f'    Path = "{path}"; Pseudo = "{path}";\n'
            f"    Access_Type = None; Squash = {squash};\n"
            f"    CLIENT {{ Clients = {clients}; Access_Type = {access}; }}\n"
            "    FSAL { Name = VFS; }\n"
            "}\n"
        )
    return text


def format_for_kernel(exports: Iterable[Export]) -> str:
    """Lines of exports(5)."""
    text = _HEADER
    for each in exports:
        path = re.sub(rb"[^\w/.-]", lambda found: b"\\%03o" % found[0][0], each["path"].encode()).decode()
        squash = "root_squash" if each["root_squash"] else "no_root_squash"
        options = (
            f"{'ro' if each['read_only'] else 'rw'},sync,no_subtree_check,{squash},fsid={each['export_id']}"
        )
        text += " ".join([path, *(f"{client}({options})" for client in each["clients"])]) + "\n"
    return text

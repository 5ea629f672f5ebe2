# SPDX-License-Identifier: GPL-3.0-or-later
"""The exports of `ctdbctl export`: their record for older releases, and their text for each NFS server."""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Iterable, Mapping
from typing import Final, NotRequired, TypedDict

from ctdbpy.errors import CheckError, InvalidArgument
from ctdbpy.services.storage.shared_directory import normalize

KEY: Final = b"exports"
#: `privileged_port` by id. Older releases take a row of KEY with a field that they do not know for a change.
PORTS_KEY: Final = b"export-ports"
#: Lower ids are left to exports that are made by hand. NFS-Ganesha's ids have 16 bits.
IDS: Final = range(1000, 1 << 16)
_HEADER: Final = (
    "# Written from the cluster's database. Use 'ctdbctl export': changes here are overwritten.\n"
)
#: A host name, also with wildcards, or a netgroup.
_NAME: Final = re.compile(r"[A-Za-z*?][\w.*?-]{0,252}|@[A-Za-z][\w.-]{0,252}", re.ASCII)
FSAL_PARAMETERS: Final = ("Name", "Path", "User_Id", "Filesystem", "Hostname", "Volume")
#: What an adopted export can keep beside its fields. None of these says who is admitted.
_GANESHA_OPTIONS: Final = (
    *("pseudo", "tag", "filesystem_id", "protocols", "transports", "sectype", "disable_acl", "delegations"),
    *("anonymous_uid", "anonymous_gid", "manage_gids", "maxread", "maxwrite", "prefread", "prefwrite"),
)
_KERNEL_OPTIONS: Final = (
    *("fsid", "async", "subtree_check", "no_wdelay", "nohide", "crossmnt", "no_acl", "insecure_locks"),
    *("anonuid", "anongid", "mountpoint"),
)


class Export(TypedDict):
    """An export. export_id: part of each file handle, so it is the same on all nodes and never reused.

    fsal, privileged_port, options: as in `nas.entries.Export`.
    """

    path: str
    export_id: int
    clients: list[str]
    read_only: bool
    root_squash: bool
    fsal: NotRequired[dict[str, str]]
    privileged_port: NotRequired[bool]
    options: NotRequired[dict[str, str]]


class ExportTable(TypedDict):
    """The record."""

    next_id: int
    exports: list[Export]


def decode(record: bytes, ports_record: bytes = b"") -> ExportTable:
    """Parse and check the records, which may be empty. Raises CheckError."""
    if not record:
        return ExportTable(next_id=IDS.start, exports=[])
    try:
        table: ExportTable = json.loads(record)
        ports = json.loads(ports_record or "{}")
        for each in table["exports"]:
            each["path"], each["export_id"] = normalize(each["path"]), int(each["export_id"])
            each["clients"] = normalize_clients(each["clients"])
            each["read_only"], each["root_squash"] = bool(each["read_only"]), bool(each["root_squash"])
            check_fsal(each.get("fsal", {}))
            if (is_privileged := ports.get(str(each["export_id"]))) is not None:
                each["privileged_port"] = bool(is_privileged)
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


def check_fsal(parameters: Mapping[str, str]) -> None:
    """Raise InvalidArgument unless these are parameters of the FSAL CEPH or GLUSTER."""
    if parameters and (parameters.get("Name") not in ("CEPH", "GLUSTER") or "Path" not in parameters):
        raise InvalidArgument(f"cannot export by the FSAL {parameters.get('Name')!r}")
    for name, value in parameters.items():
        if name not in FSAL_PARAMETERS or not value.isprintable() or set(value) & set('"\\'):
            raise InvalidArgument(f"cannot export with {name!r} as {value!r}")


def check_options(options: Mapping[str, str]) -> None:
    """Raises InvalidArgument."""
    for name, value in options.items():
        pattern = (
            "(?i)sys" if name == "sectype" else r"[\w./:-]*" if name in _KERNEL_OPTIONS else r"[\w./,-]+"
        )
        if name not in (*_GANESHA_OPTIONS, *_KERNEL_OPTIONS) or not re.fullmatch(pattern, value):
            raise InvalidArgument(f"a managed export cannot have {f'{name}={value}'.rstrip('=')!r}")


def format_for_ganesha(exports: Iterable[Export]) -> str:
    """EXPORT blocks. Source: ganesha-export-config(8)."""
    text = _HEADER
    for each in exports:
        number, path, clients = each["export_id"], each["path"], ", ".join(each["clients"])
        squash = "Root_Squash" if each["root_squash"] else "No_Root_Squash"
        access = "RO" if each["read_only"] else "RW"
        fsal = dict(each.get("fsal") or {"Name": "VFS", "Path": path})
        name, inner_path = fsal.pop("Name"), fsal.pop("Path")
        lines = [
            f"Export_Id = {number}; Filesystem_Id = {number}.0;",
            f'Path = "{inner_path}"; Pseudo = "{path}";',
        ]
        if "options" in each:
            lines = [f'Export_Id = {number}; Path = "{inner_path}";']
            for key, value in each["options"].items():
                spelled = f'"{value}"' if key in ("pseudo", "tag") else value
                lines += [f"{key} = {spelled};"] * (key in _GANESHA_OPTIONS)
        lines += [
            f"Access_Type = None; Squash = {squash};",
            # With a cached size, a client appends over what a client of another node has written.
            "Attr_Expiration_Time = 0;",
        ]
        if "privileged_port" in each:
            lines.append(f"PrivilegedPort = {str(each['privileged_port']).lower()};")
        if name == "GLUSTER":
            # With NFSv4, clients of two nodes could get the same lock.
            lines.append("Protocols = 3;")
            fsal["Volpath"] = inner_path
        if admits_own_node(each):
            # Of the node's own users, only root has such a port.
            rights = "Access_Type = RW; Squash = No_Root_Squash; PrivilegedPort = true;"
            lines.append(f"CLIENT {{ Clients = 127.0.0.1; {rights} }}")
        parameters = "".join(f' {key} = "{value}";' for key, value in fsal.items())
        # The server tells only the options that a block CLIENT has itself.
        lines += [
            f"CLIENT {{ Clients = {clients}; Access_Type = {access}; Squash = {squash}; }}",
            f"FSAL {{ Name = {name};{parameters} }}",
        ]
        text += "EXPORT {\n" + "".join(f"    {line}\n" for line in lines) + "}\n"
    return text


def format_for_kernel(exports: Iterable[Export]) -> str:
    """Lines of exports(5)."""
    text = _HEADER
    for each in exports:
        path = re.sub(rb"[^\w/.-]", lambda found: b"\\%03o" % found[0][0], each["path"].encode()).decode()
        options = ",".join(e for e in kernel_options(each) if e != "secure")
        text += " ".join([path, *(f"{client}({options})" for client in each["clients"])]) + "\n"
    return text


def admits_own_node(export: Export) -> bool:
    """Whether NFS-Ganesha needs a rule for the sentinel lock and `qualify`."""
    return bool(export.get("fsal") or export.get("privileged_port")) and not export["read_only"]


def kernel_options(export: Export) -> list[str]:
    """The options of each client, as exportfs spells them."""
    further = export.get("options", {"fsid": str(export["export_id"])})
    return [
        "ro" if export["read_only"] else "rw",
        *["sync"] * ("async" not in further),
        *["no_subtree_check"] * ("subtree_check" not in further),
        "root_squash" if export["root_squash"] else "no_root_squash",
        *(f"{name}={value}".rstrip("=") for name, value in further.items() if name in _KERNEL_OPTIONS),
        "secure" if export.get("privileged_port", True) else "insecure",
    ]

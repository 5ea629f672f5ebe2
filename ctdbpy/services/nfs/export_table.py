# SPDX-License-Identifier: GPL-3.0-or-later
"""The exports of `ctdbctl export`: their record for older releases, and their text for each NFS server."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial
from itertools import groupby
from typing import Final, TypedDict

from ctdbpy.errors import CheckError, InvalidArgument
from ctdbpy.services.facts.directories import normalize
from ctdbpy.services.facts.nfs_servers import ManagedExport
from ctdbpy.services.nfs.client_rules import (
    KERNEL_OPTIONS,
    NOBODY,
    Rule,
    lift_sec,
    normalize_clients,
    resolve,
)

KEY: Final = b"exports"
#: `privileged_port` by id. Older releases take a row of KEY with a field that they do not know for a change.
PORTS_KEY: Final = b"export-ports"
#: Lower ids are left to exports that are made by hand. NFS-Ganesha's ids have 16 bits.
IDS: Final = range(1000, 1 << 16)
_HEADER: Final = (
    "# Written from the cluster's database. Use 'ctdbctl export': changes here are overwritten.\n"
)
FSAL_PARAMETERS: Final = ("Name", "Path", "User_Id", "Filesystem", "Hostname", "Volume")
#: What an adopted export can keep beside its fields. None of these says who is admitted.
_GANESHA_OPTIONS: Final = (
    *("pseudo", "tag", "filesystem_id", "protocols", "transports", "disable_acl", "delegations"),
    *("maxread", "maxwrite", "prefread", "prefwrite"),
)


Export = ManagedExport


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


def rules_of(export: Export) -> list[Rule]:
    """In the order in which they apply."""
    options = export.get("options", {"fsid": str(export["export_id"])})
    common = Rule(
        read_only=export["read_only"],
        root_squash=export["root_squash"],
        privileged_port=export.get("privileged_port"),
        sec=export.get("sec", ""),
        further={name: value for name, value in options.items() if name in KERNEL_OPTIONS},
    )
    return resolve(export["clients"], common)


def from_rules(path: str, rules: list[Rule]) -> Export:
    """An export without an id. Its clients have options only if they need some. Raises InvalidArgument."""
    sec, rules = lift_sec(rules)
    hosts, first = normalize_clients(each.host for each in rules), rules[0]
    common = {n: v for n, v in first.further.items() if all(each.further.get(n) == v for each in rules)}
    found = Export(
        path=path,
        export_id=0,
        clients=hosts,
        read_only=False,
        root_squash=True,
        privileged_port=True,
        options=common,
    )
    if sec:
        found["sec"] = sec
    plain = Rule("", first.read_only, first.root_squash, first.privileged_port, further=common)
    if all(replace(each, host="") == plain for each in rules):
        found["read_only"], found["root_squash"] = first.read_only, first.root_squash
        found["privileged_port"] = bool(first.privileged_port)
    else:
        own = (replace(e, further={n: v for n, v in e.further.items() if n not in common}) for e in rules)
        found["clients"] = normalize_clients(map(str, own))
    return found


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
        pattern = r"[\w./:-]*" if name in KERNEL_OPTIONS else r"[\w./,-]+"
        if name not in (*_GANESHA_OPTIONS, *KERNEL_OPTIONS) or not re.fullmatch(pattern, value):
            raise InvalidArgument(f"a managed export cannot have {f'{name}={value}'.rstrip('=')!r}")


def format_for_ganesha(exports: Iterable[Export], *, default_port: bool | None = None) -> str:
    """EXPORT blocks. default_port: for those without `privileged_port`. Source: ganesha-export-config(8)."""
    text = _HEADER
    for each in exports:
        number, path = each["export_id"], each["path"]
        squash = "Root_Squash" if each["root_squash"] else "No_Root_Squash"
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
                lines += [f"{key} = {spelled};"] * (key not in KERNEL_OPTIONS)
        lines += [
            f"Access_Type = None; Squash = {squash};",
            # With a cached size, a client appends over what a client of another node has written.
            "Attr_Expiration_Time = 0;",
        ]
        if (is_privileged := each.get("privileged_port", default_port)) is not None:
            lines.append(f"PrivilegedPort = {str(is_privileged).lower()};")
        if name == "GLUSTER":
            # With NFSv4, clients of two nodes could get the same lock.
            lines.append("Protocols = 3;")
            fsal["Volpath"] = inner_path
        if admits_own_node(each):
            # Of the node's own users, only root has such a port.
            rights = "Access_Type = RW; Squash = No_Root_Squash; PrivilegedPort = true;"
            rights += " Protocols = 3;" * ("versions" in each)
            lines.append(f"CLIENT {{ Clients = 127.0.0.1; {rights} }}")
        parameters = "".join(f' {key} = "{value}";' for key, value in fsal.items())
        # The server tells only the options that a block CLIENT has itself.
        for rights, rules in groupby(ganesha_rules(each), partial(_ganesha_rights, each)):
            lines.append(f"CLIENT {{ Clients = {', '.join(rule.host for rule in rules)}; {rights} }}")
        lines.append(f"FSAL {{ Name = {name};{parameters} }}")
        text += "EXPORT {\n" + "".join(f"    {line}\n" for line in lines) + "}\n"
    return text


def format_for_kernel(exports: Iterable[Export]) -> str:
    """Lines of exports(5)."""
    text = _HEADER
    for each in exports:
        path = re.sub(rb"[^\w/.-]", lambda found: b"\\%03o" % found[0][0], each["path"].encode()).decode()
        text += " ".join([path, *(f"{e.host}({','.join(kernel_options(e))})" for e in rules_of(each))]) + "\n"
    return text


def admits_own_node(export: Export) -> bool:
    """Whether NFS-Ganesha needs a rule for the sentinel lock and `qualify`."""
    is_writable = not all(each.read_only for each in rules_of(export))
    return bool(export.get("fsal") or export.get("privileged_port")) and is_writable


def kernel_options(rule: Rule) -> list[str]:
    """With the defaults that exportfs wants to be told."""
    access, *others = rule.options
    return [
        access,
        *["sync"] * ("async" not in rule.further),
        *["no_subtree_check"] * ("subtree_check" not in rule.further),
        *["root_squash"] * rule.root_squash,
        *others,
    ]


def ganesha_rules(export: Export) -> list[Rule]:
    """Its rules with the anonymous ids that NFS-Ganesha is told."""
    nobody = Rule(privileged_port=None, anonuid=NOBODY, anongid=NOBODY)
    found = []
    for rule in rules_of(export):
        # The server's own default is -2. Files of adopted exports, and of plain clients, may belong to that.
        keeps_default = "options" in export or rule.host in export["clients"]
        found.append(rule if keeps_default else rule.completed(nobody))
    return found


def _ganesha_rights(export: Export, rule: Rule) -> str:
    values = {
        "Access_Type": "RO" if rule.read_only else "RW",
        "Squash": "All_Squash"
        if rule.all_squash
        else "Root_Squash"
        if rule.root_squash
        else "No_Root_Squash",
        "Anonymous_Uid": rule.anonuid,
        "Anonymous_Gid": rule.anongid,
        "PrivilegedPort": rule.privileged_port,
        "SecType": rule.sec.replace(":", ", ") or None,
        "Protocols": ", ".join(map(str, export.get("versions", ()))) or None,
        "Manage_Gids": export.get("manage_gids"),
    }
    return " ".join(
        f"{name} = {str(value).lower() if isinstance(value, bool) else value};"
        for name, value in values.items()
        if value is not None
    )

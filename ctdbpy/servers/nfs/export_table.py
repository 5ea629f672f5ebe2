# SPDX-License-Identifier: GPL-3.0-or-later
"""The exports of `ctdbctl export`: their rules, their record for older releases, and the kernel's text."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final, TypedDict

from ctdbpy.errors import CheckError, InvalidArgument
from ctdbpy.servers.facts.directories import normalize
from ctdbpy.servers.facts.nfs_servers import ManagedExport
from ctdbpy.servers.nfs.client_rules import (
    KERNEL_OPTIONS,
    NOBODY,
    Rule,
    lift_sec,
    normalize_clients,
    resolve,
    split,
)

KEY: Final = b"exports"
#: `privileged_port` by id. Older releases take a row of KEY with a field that they do not know for a change.
PORTS_KEY: Final = b"export-ports"
#: Lower ids are left to exports that are made by hand. NFS-Ganesha's ids have 16 bits.
IDS: Final = range(1000, 1 << 16)
HEADER: Final = "# Written from the cluster's database. Use 'ctdbctl export': changes here are overwritten.\n"
FSAL_PARAMETERS: Final = ("Name", "Path", "User_Id", "Filesystem", "Hostname", "Volume")
#: What an adopted export can keep beside its fields. None of these says who is admitted.
GANESHA_OPTIONS: Final = (
    *("pseudo", "tag", "filesystem_id", "protocols", "transports", "disable_acl", "delegations"),
    *("maxread", "maxwrite", "prefread", "prefwrite", "prefreaddir", "maxoffsetread", "maxoffsetwrite"),
    *("usecookieverifier", "disablereaddirplus", "trust_readdir_negative_cache", "nfs_commit"),
    "security_label",
)
#: An entry's own id is never 0. So an adopted export with `Export_Id = 0` has this option, with that value.
ZERO_ID: Final = "export_id"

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
    fsid = 0 if export.get("v4_root") else export["export_id"]
    options = export.get("options", {"fsid": str(fsid)})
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
    refused = []
    for name, value in options.items():
        pattern = r"[\w./:-]*" if name in KERNEL_OPTIONS else r"[\w./,-]+"
        is_known = name in (*GANESHA_OPTIONS, *KERNEL_OPTIONS) or (name, value) == (ZERO_ID, "0")
        if not is_known or not re.fullmatch(pattern, value):
            refused.append(repr(f"{name}={value}".rstrip("=")))
    if refused:
        raise InvalidArgument(f"a managed export cannot have {', '.join(refused)}")


def format_for_kernel(exports: Iterable[Export]) -> str:
    """Lines of exports(5)."""
    text = HEADER
    for each in exports:
        path = re.sub(rb"[^\w/.-]", lambda found: b"\\%03o" % found[0][0], each["path"].encode()).decode()
        words = [path]
        for rule in rules_of(each):
            # See `exports_file.Line.has_empty_prefix`.
            host = "0.0.0.0/0.0.0.0" if rule.host == "0.0.0.0/0" else rule.host
            words.append(f"{host}({','.join(kernel_options(rule))})")
        text += " ".join(words) + "\n"
    return text


def admits_own_node(export: Export) -> bool:
    """Whether NFS-Ganesha needs a rule for the sentinel lock and `qualify`."""
    if names_own_node(export["clients"]) and not export.get("fsal"):
        return False  # That rule would hide the administrator's, and the node locks through its mount.
    is_writable = not all(each.read_only for each in rules_of(export))
    return bool(export.get("fsal") or export.get("privileged_port")) and is_writable


def names_own_node(clients: Iterable[str]) -> bool:
    """Whether the loopback address has options of its own."""
    return any(each.startswith(("127.0.0.1(", "localhost(")) for each in clients)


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
    """Its own rules and then the inherited ones, with the anonymous ids that NFS-Ganesha is told."""
    nobody = Rule(privileged_port=None, anonuid=NOBODY, anongid=NOBODY)
    found = []
    for rule in rules_of(export):
        # The server's own default is -2. Files of adopted exports, and of plain clients, may belong to that.
        keeps_default = "options" in export or rule.host in export["clients"]
        found.append(rule if keeps_default else rule.completed(nobody))
    for host, options in map(split, export.get("inherited", ())):
        found.append(Rule(host).with_options(options))
    return found

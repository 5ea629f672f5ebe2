# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares a managed export with what a server says that it serves. Functions return the difference, or "".

A server lists a host name by its addresses, or by another of its names. So of such a client, only the rights
are compared.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final

from ctdbpy.services.nfs.export_table import Export, admits_own_node, kernel_options

#: Bits of a client's options. Source: nfs-ganesha's src/include/nfs_exports.h.
_SQUASH_KINDS, _ROOT_SQUASH, _READ, _WRITE = 0x7, 0x2, 0x20, 0x40
#: A client's name, and the last two of its numbers: the options, and which of them are set.
_CLIENT: Final = re.compile(r'struct \{\s+string "(.*)"\n[^}]*uint32 (\d+)\s+uint32 (\d+)\s+\}')


def compare_ganesha(export: Export, reply: str) -> str:
    """reply: that of DisplayExport, as dbus-send prints it."""
    paths = re.findall(r'(?m)^ *string "(.*)"$', reply)
    if paths and paths[0] != export.get("fsal", {}).get("Path", export["path"]):
        return f"the server has {paths[0]!r} under its id"
    clients = [(_plain(name), int(options) & int(known)) for name, options, known in _CLIENT.findall(reply)]
    if "struct" in reply and not clients:
        return ""  # A later release may have another format.
    if admits_own_node(export) and [name for name, _ in clients[:1]] == ["127.0.0.1"]:
        del clients[0]
    wanted = _READ | (0 if export["read_only"] else _WRITE) | (_ROOT_SQUASH if export["root_squash"] else 0)
    if wrong := [name for name, options in clients if options & (_SQUASH_KINDS | _READ | _WRITE) != wanted]:
        return f"the server gives {wrong[0]!r} other rights"
    return _compare_clients(export, [name for name, _ in clients], r"[\d.]+|[\da-f]*:[\da-f:.]+")


def compare_kernel(export: Export, options: Mapping[str, str]) -> str:
    """options: by client, those in exportfs's table."""
    wanted = {*kernel_options(export), "no_all_squash"}
    if wrong := [name for name, text in options.items() if not wanted <= set(text.split(","))]:
        return f"the server gives {wrong[0]!r} other rights"
    if len(options) > len(export["clients"]):
        return "the server admits further clients"
    return _compare_clients(export, list(map(_plain, options)), r"[\w.:-]+")


def _compare_clients(export: Export, served: Collection[str], host_pattern: str) -> str:
    hosts = [each for each in export["clients"] if re.fullmatch(r"[A-Za-z][\w.-]*", each)]
    literal = {_plain(each) for each in export["clients"] if each not in hosts}
    if missing := sorted(literal.difference(served)) or ([] if served else hosts):
        return f"the server does not admit {missing[0]!r}"
    if further := [
        each for each in served if each not in literal and not (hosts and re.fullmatch(host_pattern, each))
    ]:
        return f"the server also admits {further[0]!r}"
    return ""


def _plain(client: str) -> str:
    with suppress(ValueError):
        network = ipaddress.ip_network(client)
        return str(network.network_address if network.num_addresses == 1 else network)
    return client.removeprefix("@").lower()

# SPDX-License-Identifier: GPL-3.0-or-later
"""Prints docs/man/cluster.yaml.5: `python -m ctdbpy.config.manuals.cluster_manual`.

A test checks that KEYS below has exactly the keys that the reader accepts.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from typing import Final

#: By section of the page: the keys and their meaning.
KEYS: Final[Mapping[str, Mapping[str, str]]] = {
    "KEYS": {
        "version": "Version of the file format. It is 1, and may be left out. If a later release needs a new "
        "version, nodes with an older release report that they have to be upgraded.",
        "nodes": "List of all nodes, deleted ones included; see NODES.",
        "cluster lock": "A lock that only one side of a split cluster can hold: a file on the cluster file "
        "system, or !PROGRAM ARGUMENTS.",
        "quorum": "What a node needs in order to serve: auto, majority, lock or none.",
        "arbiter": "The IP address of a third host, which only votes. Two nodes and their arbiter use the "
        "quorum majority. ctdbctl arbiter add sets it.",
        "main site": "The site whose nodes keep track of all records and may lead. If it is left out, it is "
        "the site of the first node. Once the cluster has run, only ctdbctl cluster promote moves it.",
        "addresses": "List of the public addresses; see ADDRESSES.",
        "settings": "Options by section for all nodes; see ctdbpy.conf(5).",
        "tunables": "Tunables for all nodes, as NAME: NUMBER; see ctdbpy.conf(5).",
        "services": "Variables for event scripts, under the name of a script, such as 50.samba, or under "
        "all for every script.",
        "optional": "Further settings and tunables for all nodes, under these two keys. A release uses those "
        "that it knows, and ignores anything else here with a warning. Releases before 0.6 refuse this key.",
    },
    "NODES": {
        "number": "The node's number. Databases and logs refer to it, so never change it, and never give it "
        "to another node.",
        "name": "The node's name. It may be left out.",
        "address": "The node's private address. A host with this address is this node.",
        "deleted": "yes for a node that has been removed. Such an entry has only this key and the number.",
        "site": "The node's site, in a cluster with several sites; then every node has one.",
        "fence": "List of the devices that can fence the node, in the order in which they are tried. A "
        "device has one of the keys ipmi, snmp, agent and command, and may have delay, timeout and trust "
        "status. Devices in a list of their own are used together.",
        "settings": "Settings for this node only. They override those for all nodes.",
        "tunables": "Tunables for this node only. They override those for all nodes.",
    },
    "ADDRESSES": {
        "address": "The address with its prefix length, as ADDRESS/BITS.",
        "interfaces": "List of the interfaces that may carry the address.",
        "nodes": "List of the nodes that may host the address, by number or name. If it is left out, any "
        "node may.",
        "home": "The node on which the deterministic allocation places the address.",
        "site": "The site that the address belongs to. Only nodes there host it.",
    },
}

_DESCRIPTION: Final = """\
One YAML file configures the whole cluster. It is the same on every node. If it exists, upstream's files in
/etc/ctdb are not read. If it cannot be read or has an error, the daemon does not start; it never falls back
to upstream's files.

`ctdbctl config check` lists all errors, each with its line and its remedy. `ctdbctl config apply` copies
the file to all nodes, and applies what does not need a restart. `ctdbctl config import` converts upstream's
files.

Values have the forms that ctdbpy.conf(5) describes. YAML aliases are not allowed.
"""
_EXAMPLE: Final = """\
nodes:
  - {number: 0, name: alpha, address: 10.0.0.1}
  - {number: 1, name: beta, address: 10.0.0.2}
  - {number: 2, deleted: true}
addresses:
  - {address: 192.0.2.10/24, interfaces: [eth0], home: alpha}
settings:
  logging: {location: syslog}
tunables:
  MonitorInterval: 30
"""


def cluster_manual() -> str:
    """Return docs/man/cluster.yaml.5."""
    return "".join(f"{line}\n" for line in _lines())


def _lines() -> Iterator[str]:
    yield '.\\" SPDX-License-Identifier: GPL-3.0-or-later'
    yield '.\\" Made by python -m ctdbpy.config.manuals.cluster_manual: change the table there only.'
    yield '.TH CLUSTER.YAML 5 "" ctdbpy "File formats"'
    yield ".SH NAME"
    yield "cluster.yaml \\- configuration of a ctdbpy cluster"
    yield ".SH DESCRIPTION"
    for number, paragraph in enumerate(_DESCRIPTION.strip().split("\n\n")):
        if number:
            yield ".PP"
        yield _escape_roff(" ".join(paragraph.split()))
    for title, keys in KEYS.items():
        yield f".SH {title}"
        for name, meaning in keys.items():
            yield ".TP"
            yield f".B {name}"
            yield _escape_roff(meaning)
    yield ".SH EXAMPLE"
    yield ".nf"
    yield from map(_escape_roff, _EXAMPLE.splitlines())
    yield ".fi"
    yield ".SH FILES"
    yield ".TP"
    yield ".I /etc/ctdbpy/cluster.yaml"
    yield "The configuration. The version before the last apply is in cluster.yaml.old beside it."
    yield ".TP"
    yield ".I /etc/ctdbpy/node"
    yield "Number or name of this host's node. It is only needed if the host's addresses do not identify it."
    yield '.SH "SEE ALSO"'
    yield ".BR ctdbpyd (8),"
    yield ".BR ctdbctl (8),"
    yield ".BR ctdbpy.conf (5)"


def _escape_roff(text: str) -> str:
    escaped = text.replace("\\", "\\e").replace("-", "\\-")
    return f"\\&{escaped}" if escaped.startswith((".", "'")) else escaped


if __name__ == "__main__":
    sys.stdout.write(cluster_manual())

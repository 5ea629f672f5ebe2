# SPDX-License-Identifier: GPL-3.0-or-later
"""The node action that lists SMB shares: those of the desired state, and those that were made by hand."""

from __future__ import annotations

import shutil
import socket
from typing import NotRequired, TypedDict

from ctdbpy.config.schema.storage import CEPHFS
from ctdbpy.runtime import addresses
from ctdbpy.runtime.node import Node
from ctdbpy.servers.smb import configuration_cache, direct_shares, smbd
from ctdbpy.servers.smb.domain_state import member_name
from ctdbpy.servers.smb.setup import current_configuration
from ctdbpy.servers.smb.smb_conf import (
    DURABLE_SHARE,
    MANAGED,
    MODULES,
    SambaConfiguration,
    named_list,
    split_list,
)


class ShareEntry(TypedDict):
    """A share. is_mounted: its path is one directory of this host."""

    share: str
    path: str
    comment: str
    allow: list[str]
    is_read_only: bool
    is_browseable: bool
    is_continuous: bool
    is_managed: bool
    is_mounted: bool
    has_posix_locks: bool
    problem: str
    #: The health check knows a directory for it. Older releases do not say.
    is_checked: NotRequired[bool]
    modules: NotRequired[list[str]]
    writes_through: NotRequired[bool]
    #: Its durable handles can keep locks.
    is_durable: NotRequired[bool]
    #: The directory above, if the path depends on the user.
    parent: NotRequired[str]
    #: The VFS module with which smbd reaches it without a mount, and what the last health check has found.
    client: NotRequired[str]
    finding: NotRequired[direct_shares.Finding]
    admits_guests: NotRequired[bool]
    forces_identity: NotRequired[bool]
    hosts_allow: NotRequired[list[str]]
    read_list: NotRequired[list[str]]
    write_list: NotRequired[list[str]]
    invalid_users: NotRequired[list[str]]
    #: The name or address by which clients know the cluster.
    server: NotRequired[str]


def list_(node: Node, *, cached: bool = False) -> list[ShareEntry]:
    """The file shares of this node, from smb.conf and the registry. cached: as of the last check."""
    if not shutil.which("smbd"):
        return []
    known = configuration_cache.load(node) if cached else None
    configuration = known or current_configuration(node, is_for_list=True)
    problem = "" if smbd.is_running(node) else "smbd does not run"
    findings = direct_shares.last_findings(node)
    server = server_name(node)
    return [
        {**_describe(configuration, name, problem, findings.get(name)), "server": server}
        for name in configuration.sections
        if name not in ("global", "print$") and configuration.value(name, "printable") != "yes"
    ]


def server_name(node: Node) -> str:
    """The name or address by which clients know the cluster."""
    return member_name(node) or next(
        (e for e in addresses.public(node) if ":" not in e), socket.gethostname()
    )


def _describe(
    configuration: SambaConfiguration, name: str, problem: str, finding: direct_shares.Finding | None = None
) -> ShareEntry:
    sections = configuration.sections
    path = configuration.text(name, "path").replace('"', "")
    served = configuration.directory_of(name)
    location = configuration.location_of(name)
    is_probed = location is not None and not direct_shares.why_unchecked(configuration, name)

    def users_of(parameter: str) -> list[str]:
        return named_list(sections[name], configuration.text(name, parameter))

    return ShareEntry(
        share=name,
        path=path,
        comment=configuration.text(name, "comment"),
        allow=users_of("valid users"),
        admits_guests=configuration.value(name, "guest ok") == "yes",
        forces_identity=any(configuration.text(name, each) for each in ("force user", "force group")),
        hosts_allow=split_list(configuration.text(name, "hosts allow")),
        read_list=users_of("read list"),
        write_list=users_of("write list"),
        invalid_users=users_of("invalid users"),
        is_read_only=configuration.value(name, "read only") == "yes",
        is_browseable=configuration.value(name, "browseable") == "yes",
        is_continuous=configuration.value(name, "continuous availability") == "yes",
        writes_through=configuration.writes_through(name),
        is_durable=all(configuration.value(name, each) == text for each, text in DURABLE_SHARE.items()),
        is_managed=sections[name].get(MANAGED) == "yes",
        is_mounted=served is not None and not served.is_parent,
        is_checked=served is not None or is_probed,
        client=location.module if location else "",
        finding=finding if finding and is_probed else {},
        parent=served.directory if served and served.is_parent else "",
        modules=split_list(configuration.text(name, MODULES)),
        has_posix_locks=configuration.value(name, "posix locking") == "yes"
        and not (location and location.kind == CEPHFS),
        problem="it has 'available = no'" if configuration.value(name, "available") == "no" else problem,
    )

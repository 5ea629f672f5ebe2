# SPDX-License-Identifier: GPL-3.0-or-later
"""The node actions behind `ctdbctl domain`. `admin.nas.domain_change` runs them in order."""

from __future__ import annotations

import re
import socket
from typing import Final, TypedDict

from ctdbpy.client.addresses import parse_address
from ctdbpy.errors import ServiceError
from ctdbpy.runtime import commands
from ctdbpy.runtime.node import Node
from ctdbpy.servers.domain import ads, follower, health, host_files, membership, settings, winbind
from ctdbpy.servers.domain.ads import Login
from ctdbpy.servers.domain.follower import WINBIND
from ctdbpy.servers.domain.health import Report
from ctdbpy.servers.domain.membership import Membership
from ctdbpy.servers.smb import setup, testparm
from ctdbpy.wire.extensions import ACTION_TIMEOUT_S

#: The account's password belongs into the cluster's secrets.tdb, even before smb.conf is clustered.
_CLUSTERED: Final = {"clustering": "yes"}
_ACCOUNT_TIMEOUT_S: Final = ACTION_TIMEOUT_S - 5


class NodeState(TypedDict):
    """What Samba's configuration says on a node, and the last check. `realm` is "" outside of a domain."""

    realm: str
    workgroup: str
    name: str
    is_changing: bool
    is_monitored: bool
    has_winbindd: bool
    registers_dns: bool
    report: Report | None


class Discovery(TypedDict):
    """`addresses` are those that DNS has for the cluster's name. `is_local`: this node has one of them."""

    workgroup: str
    addresses: list[str]
    is_local: bool


def inspect(node: Node) -> NodeState:
    """Describe this node, without waiting for a domain controller."""
    parameters = ads.global_parameters() if testparm.is_installed() else {}
    record = membership.read(node)
    return NodeState(
        is_changing=bool(record and not record["is_complete"]),
        realm=ads.configured_realm(parameters),
        workgroup=parameters.get("workgroup", ""),
        name=parameters.get("netbios name", ""),
        is_monitored=node.is_enabled(WINBIND),
        has_winbindd=winbind.is_running(node),
        registers_dns=bool(record and record["registers_dns"]),
        report=health.last_report(node) if node.is_enabled(WINBIND) else None,
    )


def read_record(node: Node) -> Membership | None:
    """See `membership.read`."""
    return membership.read(node)


def replace_record(node: Node, *, old: Membership | None, new: Membership | None) -> None:
    """See `membership.replace`."""
    membership.replace(node, old, new)


def check_host(node: Node, *, name: str, is_member: bool) -> None:
    """Fail if this node cannot take part in a join."""
    follower.require_packages()
    if not node.is_enabled("00.ctdb"):
        raise ServiceError("the event script 00.ctdb is not enabled")
    if name.lower() == socket.gethostname().partition(".")[0].lower():
        raise ServiceError(f"{name!r} is this host's name, but the cluster needs a name of its own")
    if not is_member and setup.inspect(node)["is_member"]:
        raise ServiceError(
            "Samba was set up for a domain by hand; use 'net ads join', or remove those settings"
        )


def discover(_node: Node, *, record: Membership) -> Discovery:
    """Use the domain's DNS servers, locate a controller, and compare the clocks."""
    overrides = settings.identity(record)
    host_files.set_dns_servers(record["realm"], record["dns_servers"])
    try:
        controller = ads.find_controller(overrides)
    except ServiceError:
        raise ServiceError(
            "DNS names no domain controller that answers; check the realm, and give the domain's --dns-server"
        ) from None
    if controller.clock_error:
        raise ServiceError(f"{controller.clock_error}; set up NTP")
    if not _resolve(controller.name):
        raise ServiceError(f"DNS has no address for {controller.name}; give the domain's --dns-server")
    workgroup = ads.run("workgroup", overrides=overrides).rpartition("Workgroup:")[2].strip()
    addresses = _resolve(membership.dns_name(record))
    is_local = any(
        commands.run(["ip", "address", "show", "to", each], timeout_s=ads.TIMEOUT_S).output
        for each in addresses
    )
    return Discovery(workgroup=workgroup, addresses=addresses, is_local=is_local)


def has_account(_node: Node, *, record: Membership, login: Login) -> bool:
    """Log in, and look for the computer account."""
    query = f"(sAMAccountName={record['name']}$)"
    try:
        output = ads.run("search", query, "cn", login=login, overrides=settings.identity(record))
    except ads.Refused:
        raise ServiceError(f"the domain rejects the user {login['user']!r} or the password") from None
    return "Got 0 replies" not in output


def join(_node: Node, *, record: Membership, login: Login, ou: str) -> None:
    """Create the computer account or reset its password. secrets.tdb carries that to all nodes."""
    arguments = ["join", "--no-dns-updates", f"dnshostname={membership.dns_name(record)}"]
    arguments += [f"createcomputer={ou}"] if ou else []
    ads.run(
        *arguments,
        login=login,
        overrides=settings.identity(record) | _CLUSTERED,
        timeout_s=_ACCOUNT_TIMEOUT_S,
    )


def leave(_node: Node, *, record: Membership, login: Login) -> bool:
    """Delete the computer account and its password. Returns False if the user could only disable it."""
    overrides = settings.identity(record) | _CLUSTERED
    return "Deleted account" in ads.run(
        "leave", login=login, overrides=overrides, timeout_s=_ACCOUNT_TIMEOUT_S
    )


def register(_node: Node, *, record: Membership, addresses: list[str]) -> None:
    """Replace the addresses of the cluster's name in DNS."""
    membership.validate(record)
    ads.register(membership.dns_name(record), [parse_address(each).host for each in addresses])


def free_name(_node: Node, *, record: Membership, login: Login) -> None:
    """See `ads.delete_dns_tombstone`."""
    membership.validate(record)
    ads.delete_dns_tombstone(record["name"], login)


def plan_settings(_node: Node, *, record: Membership) -> dict[str, str | None]:
    """See `settings.to_replace`."""
    return settings.to_replace(record)


def store_settings(node: Node, *, record: Membership, is_member: bool) -> None:
    """See `settings.store`."""
    if is_member and membership.read(node) is None:
        raise ServiceError("the join has been given up")
    settings.store(record, is_member=is_member)


def follow(node: Node) -> None:
    """See `node.follow`."""
    follower.follow(node, membership.read(node))


def reconnect(node: Node) -> None:
    """Restart winbindd, which may have given up on the domain. SMB clients stay connected."""
    ads.clear_negative_cache()
    follower.restart(node, [WINBIND])


def check(node: Node) -> None:
    """Fail unless domain users can log in on this node."""
    report = health.check(node)
    if report["error"] or not report["controller"]:
        reason = report["error"] or "; ".join(report["warnings"]) or "Samba is not configured for the domain"
        raise ServiceError(reason.partition("; repair")[0])


def _resolve(name: str) -> list[str]:
    result = commands.run(
        ["getent", "-s", "dns", "ahosts", "--", f"{name}."], timeout_s=ads.TIMEOUT_S, check=False
    )
    return sorted(set(re.findall(r"^\S+", result.output, re.MULTILINE)))

# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster's membership in an Active Directory domain."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from ctdbpy.admin.commands.answers import Answer, Done
from ctdbpy.admin.commands.definition import Labels, Role, command
from ctdbpy.admin.nas.change import read
from ctdbpy.admin.nas.domain_change import INCOMPLETE, MembershipChange
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.targets import nodes_of
from ctdbpy.errors import ClientError, InvalidArgument, ServiceError
from ctdbpy.nas.entries import Export
from ctdbpy.runtime.node_actions import run_on_nodes
from ctdbpy.servers.domain import ads, membership, steps
from ctdbpy.servers.domain.membership import Membership
from ctdbpy.servers.domain.subject import INSPECT_MEMBER

_LABELS: Final[Labels] = {
    "realm": "Domain",
    "name": "Name in the domain",
    "user": "Domain administrator",
    "password": "Password",
    "dns_server": "DNS servers",
    "ou": "Organizational unit",
    "register_dns": "Register in DNS",
    "force": "Only remove the settings",
}


@dataclass(frozen=True, slots=True)
class DomainNode(Answer):
    """A node's last check of the domain.

    Attributes:
        state: `OK`, `WARNING`, `ERROR` if domain users cannot log in, or `UNKNOWN`.
    """

    node: int
    state: str
    problem: str
    controller: str = ""
    checked_at: str | None = None


@dataclass(frozen=True, slots=True)
class DomainStatus(Answer):
    """The cluster's domain.

    Attributes:
        is_member: Samba is configured for a domain. The nodes say whether that works.
        name: The computer account.
        registers_dns: The cluster keeps its public addresses in DNS.
    """

    is_member: bool
    realm: str = ""
    workgroup: str = ""
    name: str = ""
    dns_name: str = ""
    nodes: tuple[DomainNode, ...] = ()
    registers_dns: bool = False


@command(
    "Domain",
    Role.ADMINISTER,
    confirm="the cluster joins {realm}; unless it is a member already, Samba restarts on all nodes",
    secrets=("password",),
    labels=_LABELS,
)
def join(
    cluster: Cluster,
    *,
    realm: str,
    name: str,
    password: str,
    user: str = "Administrator",
    dns_server: tuple[str, ...] = (),
    ou: str = "",
    register_dns: bool | None = None,
) -> Done:
    """Join an Active Directory domain, or repair the trust with it. A join that fails leaves nothing.

    Args:
        realm: The domain's DNS name, such as ad.example.com.
        name: The cluster's name in the domain. Clients connect to NAME.REALM.
        password: The user's password. It is not stored.
        user: An account that may add computers to the domain.
        dns_server: A DNS server of the domain, if the nodes do not use one yet. Up to three.
        ou: The organizational unit for the computer account, such as Servers/Storage.
        register_dns: Keep the public addresses in the domain's DNS. That is the default.
    """
    record = Membership(
        realm=realm.removesuffix("."),
        workgroup="",
        name=name,
        dns_servers=list(dns_server),
        registers_dns=register_dns is not False,
        is_complete=False,
        replaced={},
    )
    login = ads.Login(user=user, password=password)
    _validate(login, record)
    if not ou.isprintable():
        raise InvalidArgument(f"cannot use the organizational unit {ou!r}: it has control characters")
    record["realm"], record["name"] = record["realm"].upper(), name.upper()
    change = MembershipChange(cluster, login)
    if (old := change.record) is None:
        change.join(record, ou)
    elif not old["is_complete"]:
        raise ClientError(f"cannot join: {INCOMPLETE}")
    elif membership.dns_name(old) != membership.dns_name(record):
        raise ClientError(f"cannot join: the cluster is {old['name']} in {old['realm']}; leave that first")
    else:
        record = old.copy()
        record["dns_servers"] = list(dns_server) or old["dns_servers"]
        record["registers_dns"] = old["registers_dns"] if register_dns is None else register_dns
        change.rejoin(record, ou)
    text = (
        f"the cluster has joined {record['realm']} ({record['workgroup']}) as {membership.dns_name(record)}"
    )
    return Done("; ".join([text, *change.notes]), name=record["name"])


@command("Domain", Role.VIEW)
def status(cluster: Cluster) -> DomainStatus:
    """Show the cluster's domain, and the result of each node's last check of it."""
    nodes = nodes_of(cluster.connection)
    states, errors = run_on_nodes(cluster.connection, active(nodes), INSPECT_MEMBER)
    if not states:
        raise ClientError(f"cannot show the domain: {next(iter(errors.values()), 'no node is active')}")
    member = next((each for each in states.values() if each["realm"]), None)
    if member is None:
        return DomainStatus(is_member=False)
    realm, name = member["realm"], member["name"]
    rows = tuple(
        _to_row(pnn, states[pnn], member)
        if pnn in states
        else DomainNode(pnn, "UNKNOWN", errors.get(pnn, "it is out of service"))
        for pnn in (node.pnn for node in nodes)
    )
    return DomainStatus(
        True, realm, member["workgroup"], name, f"{name}.{realm}".lower(), rows, member["registers_dns"]
    )


@command(
    "Domain",
    Role.ADMINISTER,
    confirm="domain users lose access to all shares, and Samba restarts on all nodes",
    secrets=("password",),
    labels=_LABELS,
)
def leave(cluster: Cluster, *, user: str = "Administrator", password: str = "", force: bool = False) -> Done:
    """Leave the domain: delete the computer account, its DNS records, and the settings on all nodes.

    Args:
        user: An account that may delete the computer account.
        password: The user's password. It is not stored.
        force: Only remove the settings, without a password or a domain controller.
    """
    login = ads.Login(user=user, password=password)
    if not force:
        _validate(login)
    change = MembershipChange(cluster, login)
    if (record := change.record) is None:
        raise ClientError("cannot leave: the cluster has not joined a domain with 'ctdbctl domain join'")
    if not force and (secured := [e for e in read(cluster).document.values(Export) if e.uses_kerberos]):
        raise ClientError(f"cannot leave: {secured[0]} needs Kerberos; change or remove it first")
    change.leave(record, force=force)
    return Done("; ".join([f"the cluster has left {record['realm']}", *change.notes]), name=record["name"])


def _validate(login: ads.Login, record: Membership | None = None) -> None:
    try:
        if record:
            membership.validate(record)
        ads.validate_login(login)
    except ServiceError as error:
        raise InvalidArgument(str(error)) from None


def _to_row(pnn: int, state: steps.NodeState, member: steps.NodeState) -> DomainNode:
    if state["is_changing"]:
        return DomainNode(pnn, "UNKNOWN", "a join or leave is running, or was interrupted")
    if (state["realm"], state["name"]) != (member["realm"], member["name"]):
        return DomainNode(
            pnn, "ERROR", f"its Samba is not configured as {member['name']} in {member['realm']}"
        )
    if state["is_monitored"] and not state["has_winbindd"]:  # `monitor` then starts no further check.
        return DomainNode(pnn, "ERROR", "winbindd does not run")
    if (report := state["report"]) is None:
        reason = "has not checked the domain yet" if state["is_monitored"] else "is not enabled"
        return DomainNode(pnn, "UNKNOWN", f"49.winbind {reason}")
    return DomainNode(
        pnn,
        "ERROR" if report["error"] else "WARNING" if report["warnings"] else "OK",
        report["error"] or "; ".join(report["warnings"]),
        report["controller"],
        datetime.fromtimestamp(report["time_s"], UTC).isoformat(timespec="seconds"),
    )

# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks whether domain users can log in on this node, and keeps the cluster's name in DNS current.

A domain controller may be silent for minutes, so a detached process does the work and saves a report.
`monitor` only passes the last report on. The domain never makes a node unhealthy.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, NotRequired, TypedDict

from ctdbpy.client.addresses import addresses_of
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.conditions import codes, encoding
from ctdbpy.conditions.condition import Condition, Level
from ctdbpy.errors import CheckError, CtdbpyError, ServiceError
from ctdbpy.runtime import checks, jobs
from ctdbpy.runtime.declarations import Outcome
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.domain import ads, directory, host_files, membership
from ctdbpy.servers.domain.membership import Membership
from ctdbpy.servers.domain.subject import CHECK_DOMAIN, CHECK_INTERVAL_S
from ctdbpy.wire.controls import Control
from ctdbpy.wire.script_reports import format_advice

#: A health check waits so long for a new winbindd to reach a controller.
_FIRST_PING_S: Final = 2.0
#: As Windows does. DNS servers may scavenge records that were not refreshed for a week.
_DNS_REFRESH_S: Final = 24 * 3600


class Report(TypedDict):
    """The result of a check. With an `error`, domain users cannot log in.

    conditions: `error` and `warnings` as data. A report of an older release has none.
    """

    time_s: float
    controller: str
    error: str
    warnings: list[str]
    conditions: NotRequired[list[str]]


@dataclass(frozen=True, slots=True)
class _Registration:
    """The addresses that this node, as the leader, has put into DNS. day: counted from the epoch."""

    addresses: list[str]
    day: float


@dataclass(frozen=True, slots=True)
class _Contact:
    """Whether a winbindd has reached a controller. since_s: when a health check has first seen it."""

    pid: int
    since_s: float
    has_reached: bool


_CONTACT: Final = StateFile("domain/contact", _Contact)
_REPORT: Final = StateFile("domain/report", Report)
_REGISTERED: Final = StateFile("domain/registered", _Registration)


def inputs(node: Node) -> list[str] | None:
    """A join or a leave replaces the report, and the job's conditions then have to follow."""
    report = last_report(node)
    if report is None:
        return None
    return [encoding.decode(each).code.name for each in report.get("conditions", ())]


def monitor(node: Node) -> None:
    """Pass on the last report, and start a check if one is due."""
    interval_s = node.option_int("CTDB_DOMAIN_CHECK_INTERVAL", CHECK_INTERVAL_S, minimum=1)
    jobs.follow(node, replace(CHECK_DOMAIN, interval_s=interval_s))


def check_in_background(node: Node) -> Outcome:
    """The job. While users cannot log in, each health check repeats it."""
    report = check(node)
    conditions = [encoding.decode(each) for each in report["conditions"]]
    return Outcome(conditions, needs_retry=bool(report["error"]))


def has_reached_controller(node: Node, pid: int) -> bool:
    """Whether the winbindd with this pid has reached a controller since it has started.

    Until then it cannot map any user, and makes the servers wait. The first call asks it, so that a node
    which starts in a sound domain loses no time. Later ones go by the reports.
    """
    contact = _CONTACT.read(node)
    if contact is None or contact.pid != pid:
        contact = _Contact(pid, time.time(), has_reached=bool(directory.ping(_FIRST_PING_S)))
        if not contact.has_reached:
            jobs.trigger(node, CHECK_DOMAIN)
    elif not contact.has_reached and (report := last_report(node)):
        is_recent = report["time_s"] > contact.since_s
        contact = replace(contact, has_reached=is_recent and bool(report["controller"]))
    _CONTACT.try_write(node, contact)
    return contact.has_reached


def last_report(node: Node) -> Report | None:
    """None if no check has finished yet."""
    return _REPORT.read(node)


def discard_report(node: Node) -> None:
    """Forget the results for an earlier membership."""
    _REPORT.delete(node)
    _REGISTERED.delete(node)


def check(node: Node) -> Report:
    """Check now, and save the report."""
    with checks.locked(node.state_dir("domain") / "lock"):
        report = Report(time_s=0.0, controller="", error="", warnings=[], conditions=[])
        try:
            if ads.configured_realm(parameters := ads.global_parameters()):
                _check_member(node, parameters, report)
        except (CtdbpyError, OSError) as error:
            _add(report, codes.CHECK_FAILED(error=f"cannot check the domain: {error}"))
        report["time_s"] = time.time()
        _REPORT.write(node, report)
    return report


def public_addresses(connection: Connection) -> list[str]:
    """The public addresses of all connected nodes, whether served or not. Raises ClientError."""
    nodes = connected(Cluster(connection).nodes())
    return sorted({each.address.host for pnn in nodes for each in addresses_of(connection, pnn)})


def _check_member(node: Node, parameters: Mapping[str, str], report: Report) -> None:
    record = membership.read(node)
    if record and record["is_complete"]:
        # A DHCP client may have rewritten resolv.conf.
        host_files.set_dns_servers(record["realm"], record["dns_servers"])
    join_command = (
        f"ctdbctl domain join {record['realm']} --name {record['name']}" if record else "net ads join"
    )
    if error := _find_login_error(parameters, join_command, report):
        _add(report, error)
    elif record and record["is_complete"] and record["registers_dns"]:
        try:
            _update_dns(node, record)
        except ServiceError as failure:
            _add(report, codes.DOMAIN_DNS_FAILING(name=membership.dns_name(record), error=failure))


def _find_login_error(parameters: Mapping[str, str], join_command: str, report: Report) -> Condition | None:
    """Why logins fail, or None. Adds the controller and lesser findings to the report."""
    realm = ads.configured_realm(parameters)
    connected_to = report["controller"] = directory.ping(ads.TIMEOUT_S)
    try:
        controller = ads.find_controller()
    except CheckError:
        raise
    except ServiceError:
        if not connected_to:
            return codes.DOMAIN_UNREACHABLE(realm=realm)
        _add(report, codes.DOMAIN_NOT_LOCATED(realm=realm))
        return None
    if controller.clock_error:
        return codes.DOMAIN_CLOCK_SKEW(realm=realm, error=controller.clock_error)
    try:
        _test_machine_password(parameters)
    except ads.Refused:
        return codes.DOMAIN_TRUST_BROKEN(realm=realm, command=join_command)
    except ServiceError as error:
        _add(report, codes.CHECK_FAILED(error=f"cannot check the trust with {realm}: {error}"))
    report["controller"] = connected_to or directory.ping(ads.TIMEOUT_S)
    return None if report["controller"] else codes.DOMAIN_DISCONNECTED(realm=realm)


def _add(report: Report, condition: Condition) -> None:
    report["conditions"].append(encoding.encode(condition))
    if condition.level is Level.ERROR:
        report["error"] = format_advice(condition)
    else:
        report["warnings"].append(format_advice(condition))


def _test_machine_password(parameters: Mapping[str, str]) -> None:
    """Get a Kerberos ticket with the machine password. Raises ServiceError.

    winbindd's connection outlives the password. `net ads testjoin` falls back to NTLM, which accepts the old
    password for an hour, while clients' tickets fail already.
    """
    # Samba's own file names the controllers of this site.
    own = Path(parameters["lock directory"], "smb_krb5", f"krb5.conf.{parameters['workgroup']}")
    environ = {"KRB5_CONFIG": str(own)} if own.exists() else {}
    try:
        ads.run("kerberos", "kinit", "--machine-pass", environ=environ)
    except ads.Refused:  # Another node may be changing the password right now.
        ads.run("kerberos", "kinit", "--machine-pass", environ=environ)


def _update_dns(node: Node, record: Membership) -> None:
    with membership.connect(node) as connection:
        if connection.try_ask(Control.GET_LEADER) != connection.pnn:
            _REGISTERED.delete(node)  # The leader may register other addresses meanwhile.
            return
        addresses = public_addresses(connection)
    current = _Registration(addresses, day=time.time() // _DNS_REFRESH_S)
    if addresses and _REGISTERED.read(node) != current:
        ads.register(membership.dns_name(record), addresses)
        _REGISTERED.write(node, current)

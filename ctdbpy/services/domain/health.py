# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks whether domain users can log in on this node, and keeps the cluster's name in DNS current.

A domain controller may be silent for minutes, so a detached process does the work and saves a report.
`monitor` only passes the last report on. The domain never makes a node unhealthy.
"""

from __future__ import annotations

import re
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final, TypedDict

from ctdbpy.client.addresses import addresses_of
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.errors import CheckError, CtdbpyError, ServiceError
from ctdbpy.services.domain import ads, host_files, membership
from ctdbpy.services.domain.membership import Membership
from ctdbpy.services.runtime import checks, commands, state
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.wire.controls import Control

CHECK_EVENT: Final = "check-domain"
_INTERVAL_S: Final = 60
#: As Windows does. DNS servers may scavenge records that were not refreshed for a week.
_DNS_REFRESH_S: Final = 24 * 3600


class Report(TypedDict):
    """The result of a check. With an `error`, domain users cannot log in."""

    time_s: float
    controller: str
    error: str
    warnings: list[str]


def monitor(event: ScriptEvent) -> None:
    """Pass on the last report, and start a check if one is due."""
    interval_s = event.option_int("CTDB_DOMAIN_CHECK_INTERVAL", _INTERVAL_S, minimum=1)
    if report := last_report(event):
        event.status_warnings.extend(report["warnings"])
        if report["error"]:
            event.status_errors.append(report["error"])
        elif 0 <= time.time() - report["time_s"] < interval_s:
            return
    if not checks.is_locked(_path(event, "lock")):
        commands.spawn_event("winbind", CHECK_EVENT)


def last_report(event: ScriptEvent) -> Report | None:
    """None if no check has finished yet."""
    report: Report | None = state.read(_path(event, "report"))
    return report


def discard_report(event: ScriptEvent) -> None:
    """Forget the results for an earlier membership."""
    state.delete(_path(event, "report"))
    state.delete(_path(event, "registered"))


def check(event: ScriptEvent) -> Report:
    """Check now, and save the report."""
    with checks.locked(_path(event, "lock")):
        report = Report(time_s=0.0, controller="", error="", warnings=[])
        try:
            if ads.configured_realm(parameters := ads.global_parameters()):
                _check_member(event, parameters, report)
        except (CtdbpyError, OSError) as error:
            report["warnings"].append(f"cannot check the domain: {error}")
        report["time_s"] = time.time()
        state.write(_path(event, "report"), report)
    return report


def public_addresses(connection: Connection) -> list[str]:
    """The public addresses of all connected nodes, whether served or not. Raises ClientError."""
    nodes = connected(Cluster(connection).nodes())
    return sorted({each.address.host for pnn in nodes for each in addresses_of(connection, pnn)})


def _check_member(event: ScriptEvent, parameters: Mapping[str, str], report: Report) -> None:
    record = membership.read(event)
    if record and record["is_complete"]:
        # A DHCP client may have rewritten resolv.conf.
        host_files.set_dns_servers(record["realm"], record["dns_servers"])
    join_command = (
        f"ctdbctl domain join {record['realm']} --name {record['name']}" if record else "net ads join"
    )
    if error := _find_login_error(parameters, join_command, report):
        report["error"] = error
    elif record and record["is_complete"] and record["registers_dns"]:
        try:
            _update_dns(event, record)
        except ServiceError as failure:
            report["warnings"].append(
                f"cannot register {membership.dns_name(record)} in DNS: {failure}; "
                "repair: if another account owns that name, delete it from DNS and join again"
            )


def _find_login_error(parameters: Mapping[str, str], join_command: str, report: Report) -> str:
    """Why logins fail, or "". Adds the controller and lesser findings to the report."""
    prefix, realm = "domain logins fail:", ads.configured_realm(parameters)
    connected_to = report["controller"] = _ping_controller()
    try:
        controller = ads.find_controller()
    except CheckError:
        raise
    except ServiceError:
        if not connected_to:
            return f"{prefix} no domain controller of {realm} answers; repair: check DNS and the network"
        report["warnings"].append(f"cannot locate a domain controller of {realm}; repair: check DNS")
        return ""
    if controller.clock_error:
        return f"{prefix} {controller.clock_error}; repair: set up NTP"
    try:
        _test_machine_password(parameters)
    except ads.Refused:
        return f"{prefix} the trust is broken, {realm} rejects the machine account; repair: {join_command}"
    except ServiceError as error:
        report["warnings"].append(f"cannot check the trust with {realm}: {error}")
    report["controller"] = connected_to or _ping_controller()
    if report["controller"]:
        return ""
    return f"{prefix} winbindd is not connected to a domain controller of {realm}"


def _ping_controller() -> str:
    """The controller that answers on winbindd's connection, or ""."""
    try:
        output = commands.run(["wbinfo", "--ping-dc"], timeout_s=ads.TIMEOUT_S).output
    except ServiceError:
        return ""
    found = re.search(r'"(.+)"', output)
    return found[1] if found else "unknown"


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


def _update_dns(event: ScriptEvent, record: Membership) -> None:
    path = _path(event, "registered")
    with membership.connect(event) as connection:
        if connection.try_ask(Control.GET_LEADER) != connection.pnn:
            state.delete(path)  # The leader may register other addresses meanwhile.
            return
        addresses = public_addresses(connection)
    current = {"addresses": addresses, "day": time.time() // _DNS_REFRESH_S}
    if addresses and state.read(path) != current:
        ads.register(membership.dns_name(record), addresses)
        state.write(path, current)


def _path(event: ScriptEvent, name: str) -> Path:
    return event.state_dir("domain") / name

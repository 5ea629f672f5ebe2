# SPDX-License-Identifier: GPL-3.0-or-later
"""Opens and closes the port of the web UI and the API, for the whole cluster.

One transaction stores the setting with its login and certificates. Each node then follows by itself
(`servers.api.api_server`), and the functions here only watch. The setting is in the API's database, and
not in cluster.yaml, so that older releases ignore it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from ctdbpy.admin.commands import addresses
from ctdbpy.admin.commands.definition import Role
from ctdbpy.admin.logins import issuer
from ctdbpy.admin.remote.channels import PORT
from ctdbpy.client.nodes import Cluster, absent, active, connected
from ctdbpy.client.targets import require_active
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import ClientError
from ctdbpy.runtime.node_actions import run_on_node, run_on_nodes
from ctdbpy.servers.api import api_server
from ctdbpy.servers.api.api_database import PORT_KEY, PortSetting, parse_port_setting, read_local_copy
from ctdbpy.servers.api.records import CertificateAuthority, Login, parse_ca
from ctdbpy.servers.api.subject import LIST_ENDPOINTS, START_TIMEOUT_S
from ctdbpy.system.subject import READ_NAMES
from ctdbpy.waiting import attempts

LOGIN_DAYS: Final = 365
_CLOSE_TIMEOUT_S: Final = 20.0
_POLL_INTERVAL_S: Final = 1.0

Endpoints = Sequence[tuple[str, int]]


@dataclass(frozen=True, slots=True)
class Opening:
    """What `open_port` will store.

    hosts: The lasting addresses or names of the web UI, all of which `browser_ca` can sign for.
    replaces_ca: The cluster has another CA for browsers, which can sign for none of them.
    """

    hosts: tuple[str, ...]
    browser_ca: CertificateAuthority
    replaces_ca: bool


@dataclass(frozen=True, slots=True)
class OpenedPort:
    """The result of `open_port`. Only the hash of the token is stored."""

    port: int
    login: Login
    token: str


@dataclass(frozen=True, slots=True)
class NodeResults:
    """What the nodes have done. The last two have a reason for each pnn.

    failed: These nodes have answered, and are not as they should be. unconfirmed: These could not be asked.
    """

    confirmed: Sequence[int]
    failed: Mapping[int, str]
    unconfirmed: Mapping[int, str]


def plan_opening(cluster: Cluster) -> Opening:
    """Choose the addresses and the CA for browsers. This changes nothing. Raises ClientError."""
    connection = cluster.connection
    require_active(connection, "open the web UI")
    hosts = [each.address for each in addresses.list_(cluster).addresses]
    if not hosts:
        hosts = [each.lower() for each in run_on_node(connection, connection.pnn, READ_NAMES)]
    old_ca = parse_ca(read_local_copy(connection), for_browsers=True)
    if old_ca is not None and (covered := _covered(old_ca, hosts)):
        return Opening(covered, old_ca, replaces_ca=False)

    # The public addresses are known without the nodes that are down.
    names = set(issuer.cluster_names(cluster, connected(cluster.nodes())))
    if old_ca is not None:
        names.update(map(str, issuer.permitted_names(old_ca)))
    new_ca = issuer.constrained_ca(sorted(names))
    if not (covered := _covered(new_ca, hosts)):
        raise ClientError("cannot open the web UI: this host has no name or address that a browser could use")
    return Opening(covered, new_ca, replaces_ca=old_ca is not None)


def open_port(cluster: Cluster, opening: Opening, name: str, role: Role, port: int | None) -> OpenedPort:
    """Store that the port is open, and add a login with a new token. Raises ClientError.

    port: None for the one that is open already, or else the default.
    """
    login, credentials = issuer.create_login(cluster, name, role, LOGIN_DAYS, with_token=True)
    with issuer.transaction_of(cluster) as transaction:
        before = _fetch_setting(transaction)
        login_key = issuer.store_login(transaction, login)
        setting = PortSetting(port or before.port or PORT, (*before.logins, login_key.decode()))
        transaction.store(PORT_KEY, setting.encode())
        issuer.store_browser_ca(transaction, opening.browser_ca)
        issuer.store_shared_certificate(transaction, opening.browser_ca, opening.hosts)
    return OpenedPort(setting.port, login, credentials.token)


def close_port(cluster: Cluster) -> None:
    """Store that the port is closed, and revoke the tokens of `open_port`. Raises ClientError."""
    require_active(cluster.connection, "close the web UI")
    with issuer.transaction_of(cluster) as transaction:
        for key in _fetch_setting(transaction).logins:
            transaction.store(key.encode(), b"")
        # Not deleted: on a stopped node, the leader's record has to replace the node's own.
        transaction.store(PORT_KEY, PortSetting().encode())


def wait_until_open(cluster: Cluster, port: int) -> NodeResults:
    """Have the active nodes start their servers now, and wait until those listen. Raises ClientError."""

    def is_open(listening: Endpoints) -> bool:
        return port in api_server.open_ports(listening)

    nodes = cluster.nodes()
    cluster.progress(f"the nodes listen on port {port}")
    found, errors = _watch(cluster, active(nodes), is_open, START_TIMEOUT_S)
    reason = f"it does not listen on port {port}; see 'journalctl -u {api_server.UNIT}' there"
    failed = {pnn: reason for pnn, listening in found.items() if not is_open(listening)}
    errors |= dict.fromkeys(absent(nodes), "it is out of service, and opens the port when it returns")
    return NodeResults(sorted(found.keys() - failed.keys()), failed, errors)


def wait_until_closed(cluster: Cluster) -> NodeResults:
    """Wait until the servers of all connected nodes have closed the port. Raises ClientError."""

    def is_closed(listening: Endpoints) -> bool:
        return not api_server.open_ports(listening)

    nodes = cluster.nodes()
    cluster.progress("the nodes have closed the port")
    found, errors = _watch(cluster, connected(nodes), is_closed, _CLOSE_TIMEOUT_S)
    failed = {}
    for pnn, listening in found.items():
        for address, port in listening[:1]:
            failed[pnn] = (
                f"it still listens on {address} port {port}; "
                f"remove any --listen from its unit {api_server.UNIT}, and restart that"
            )
    for pnn in set(absent(nodes)) - set(connected(nodes)):
        errors[pnn] = "it cannot be reached; if it runs, its port stays open until it returns"
    return NodeResults(sorted(found.keys() - failed.keys()), failed, errors)


def format_url(host: str, port: int) -> str:
    return f"https://[{host}]:{port}/" if ":" in host else f"https://{host}:{port}/"


def _watch(
    cluster: Cluster, nodes: Sequence[int], is_done: Callable[[Endpoints], bool], timeout_s: float
) -> tuple[dict[int, Endpoints], dict[int, str]]:
    """By pnn, where each node listens when it is done or the time is up, or why it cannot be asked."""
    found: dict[int, Endpoints] = {}
    errors: dict[int, str] = {}
    waiting = list(nodes)
    # Poll, because a server tells nobody when it has read the setting.
    for _ in attempts(_POLL_INTERVAL_S, timeout_s):
        results, new_errors = run_on_nodes(cluster.connection, waiting, LIST_ENDPOINTS, runs_job=not found)
        found.update(results)
        errors.update(new_errors)
        waiting = [pnn for pnn, listening in results.items() if not is_done(listening)]
        if not waiting:
            break
    return {pnn: listening for pnn, listening in found.items() if pnn not in errors}, errors


def _covered(ca: CertificateAuthority, hosts: Sequence[str]) -> tuple[str, ...]:
    return tuple(host for host in hosts if issuer.can_sign_for(ca, host))


def _fetch_setting(transaction: Transaction) -> PortSetting:
    return parse_port_setting({PORT_KEY: transaction.fetch(PORT_KEY) or b""})

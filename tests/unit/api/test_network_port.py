# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl page --open` and `--close`: what opens the port, and what a real server does then."""

from __future__ import annotations

import asyncio
import json
import socket
import ssl
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from ctdbpy.admin.commands.addresses import Address, AddressList
from ctdbpy.admin.logins import issuer, network_port
from ctdbpy.admin.logins.replica import Replica
from ctdbpy.api.authorization import Authenticator
from ctdbpy.api.network_port import NO_DAEMON_LIMIT_S, wanted_port
from ctdbpy.api.web.server import KEY_HEADER
from ctdbpy.api.web.sessions import Sessions
from ctdbpy.cli.ctdbctl.program import main
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ServiceError
from ctdbpy.servers.api import api_server
from ctdbpy.servers.api.api_database import PORT_KEY, PortSetting, parse_port_setting
from ctdbpy.servers.api.records import CertificateAuthority, parse_ca, parse_shared_certificate
from ctdbpy.wire.constants import NodeFlag
from tests.cluster.api_server import login_link
from tests.cluster.page import CLUSTER_WORDS, open_page
from tests.unit.api.test_guards import post
from tests.unit.api.test_server import running_api
from tests.unit.daemon.conftest import LIMIT_S, wait_until

OPEN, CLOSED = {PORT_KEY: PortSetting(4380).encode()}, {PORT_KEY: PortSetting().encode()}


@pytest.mark.parametrize(
    ("replica", "unanswered_s", "open_port", "wanted"),
    [
        (Replica({}, is_current=True), 0, 0, 0),
        (Replica(OPEN, is_current=True), 0, 0, 4380),
        (Replica(OPEN, is_current=True), 0, 5000, 4380),
        (Replica(CLOSED, is_current=True), 0, 4380, 0),
        # It may have missed a close while it was down.
        (Replica(OPEN), 0, 0, 0),
        # An outage, or a restart of the daemon.
        (Replica(OPEN), 5, 4380, 4380),
        (Replica(CLOSED), 0, 4380, 0),
        (Replica(OPEN), NO_DAEMON_LIMIT_S + 1, 4380, 0),
    ],
)
def test_only_a_current_setting_opens_the_port(replica, unanswered_s, open_port, wanted):
    assert wanted_port(replica, unanswered_s, open_port) == wanted


@pytest.mark.parametrize(
    "stored",
    [b"", b"\xff", b"[]", b"{}", b'{"port": true, "logins": []}', b'{"port": 70000, "logins": []}'],
)
def test_a_damaged_setting_opens_nothing(stored):
    assert parse_port_setting({PORT_KEY: stored}).port == 0


def test_a_later_release_may_add_fields_to_the_setting():
    stored = b'{"port": 4380, "logins": ["a"], "more": 1}'
    assert parse_port_setting({PORT_KEY: stored}) == PortSetting(4380, ("a",))


def test_the_shared_certificate_serves_only_its_ca_its_hosts_and_its_time():
    ca, records = issuer.constrained_ca(["nas.test", "192.0.2.0/24", "2001:db8::1"]), {}
    issuer.store_shared_certificate(SimpleNamespace(store=records.__setitem__), ca, ["192.0.2.7"])
    shared, now = parse_shared_certificate(records), datetime.now(UTC)
    assert shared.is_usable(ca, issuer.browser_hosts(ca, ["n0"], "192.0.2.7"), now + timedelta(days=366))
    assert not shared.is_usable(ca, issuer.browser_hosts(ca, ["n0"], "192.0.2.8"), now)
    assert not shared.is_usable(ca, ["nas.test"], now + timedelta(days=400))
    assert not shared.is_usable(issuer.constrained_ca(["nas.test"]), ["nas.test"], now)
    hosts = ("nas.test", "www.nas.test", "192.0.2.9", "192.0.3.9", "2001:db8::1")
    assert [issuer.can_sign_for(ca, each) for each in hosts] == [True, False, True, False, True]


def test_an_ipv6_address_is_printed_in_brackets():
    assert network_port.format_url("2001:db8::1", 4380) == "https://[2001:db8::1]:4380/"


def test_each_node_is_reported_as_it_has_answered(monkeypatch):
    flags = (0, 0, 0, NodeFlag.DISCONNECTED, NodeFlag.STOPPED, NodeFlag.DELETED)
    nodes = [SimpleNamespace(pnn=pnn, flags=each) for pnn, each in enumerate(flags)]
    cluster = SimpleNamespace(nodes=lambda: nodes, progress=lambda _what: None, connection=None)
    listening = {0: [["::", 4380]], 1: [["192.0.2.1", 4380]], 4: []}

    def run_on_nodes(_connection, pnns, _action, runs_job):
        return {pnn: listening[pnn] for pnn in pnns if pnn != 2}, {2: "an older release"} if 2 in pnns else {}

    monkeypatch.setattr(network_port, "run_on_nodes", run_on_nodes)
    monkeypatch.setattr(network_port, "attempts", lambda *_times: range(3))
    opened = network_port.wait_until_open(cluster, 4380)
    assert (opened.confirmed, set(opened.failed), set(opened.unconfirmed)) == ([0], {1}, {2, 3, 4})
    closed = network_port.wait_until_closed(cluster)
    assert (closed.confirmed, set(closed.failed), set(closed.unconfirmed)) == ([4], {0, 1}, {2, 3})


@pytest.mark.parametrize(
    ("port", "error", "is_started", "texts"),
    [
        (None, None, False, None),
        (0, None, False, []),
        (4380, None, True, ["the web UI is not served on port 4380"]),
        (4380, ServiceError("it is masked"), True, ["the web UI is not served on port 4380: it is masked"]),
    ],
)
def test_the_job_starts_the_server_only_for_an_open_port(monkeypatch, port, error, is_started, texts):
    starts = []

    def start(event):
        starts.append(event)
        if error:
            raise error

    monkeypatch.setattr(api_server, "_wanted_port", lambda _event: port)
    monkeypatch.setattr(api_server, "_server_pid", lambda _event: None)
    monkeypatch.setattr(api_server, "_start", start)
    monkeypatch.setattr(api_server, "attempts", lambda *_times: range(1))
    outcome = api_server.ensure_listening(None)
    assert bool(starts) == is_started
    assert (None if outcome.conditions is None else [each.text for each in outcome.conditions]) == texts
    assert outcome.needs_retry == (port != 0)


@pytest.mark.parametrize("words", ["--open --close", "--open --here", "--close --here", "--open --port 443"])
def test_contradictory_options_are_refused(words):
    assert main(["--socket", "/nonexistent", "page", *words.split()]) == 2


# -- with a real server -------------------------------------------------------------------------------


def is_open(api):
    with suppress(ConnectionError), socket.create_connection(("127.0.0.1", api.port), LIMIT_S):
        return True
    return False


@pytest.fixture
def page(monkeypatch, capfd):
    """Runs `ctdbctl page` in a cluster whose public address is the loopback's."""
    monkeypatch.setenv("CTDB_TEST_MODE", "1")
    monkeypatch.setattr(network_port.addresses, "list_", lambda _: AddressList((Address("127.0.0.1", 0),)))
    monkeypatch.setattr(issuer, "cluster_names", lambda *_arguments: ["127.0.0.1"])

    def run(api, words, code=0):
        # The real action would have an agent start a server, but the test has started one.
        def run_here(_connection, pnns, _action, runs_job):
            return {pnn: api_server.addresses.listening_endpoints(api.pid) for pnn in pnns}, {}

        monkeypatch.setenv("CTDB_BASE", str(api.daemon.base))
        monkeypatch.setattr(network_port, "run_on_nodes", run_here)
        found = main(["--socket", str(api.daemon.socket), "--json", "page", *words.split()])
        output = capfd.readouterr()
        assert found == code, output
        return json.loads(output.out)

    return run


def browser_ca(api):
    with api.daemon.connect() as connection:
        return parse_ca(network_port.read_local_copy(connection), for_browsers=True).certificate


@pytest.mark.release
@pytest.mark.parametrize("has_listen", [False, True])
def test_a_port_is_opened_used_and_closed(tmp_path, page, has_listen):
    with running_api(tmp_path, listens_at_once=has_listen) as api:
        assert "#login=" in page(api, "")["link"]
        assert is_open(api) == has_listen
        other = api.credentials("other", network_port.Role.VIEW, with_token=True)

        first = page(api, f"--open --port {api.port} --role view")
        second = page(api, "--open")
        assert first["address"] == second["address"] == f"https://{api.host}/"
        ca = browser_ca(api)
        status, answer, cookie = post(api, ca, "/login", json.dumps({"token": first["token"]}))
        assert status == 200
        session = {"Cookie": cookie, KEY_HEADER: answer["key"]}
        assert post(api, ca, "/verdict", "{}", **session)[0] == 200
        order = json.dumps({"id": "0123456789abcdef", "action": "disable", "node": 0})
        assert post(api, ca, "/act", order, **session)[0] == 403

        plain = socket.create_connection(("127.0.0.1", api.port), LIMIT_S)
        context = ssl.create_default_context(cadata=ca)
        context.set_alpn_protocols(["http/1.1"])
        with context.wrap_socket(plain, server_hostname="127.0.0.1") as held:
            closed = page(api, "--close", code=1 if has_listen else 0)
            if not has_listen:
                with suppress(ConnectionError):
                    assert held.recv(1) == b""
        assert is_open(api) == has_listen
        if has_listen:
            assert f"still listens on 127.0.0.1 port {api.port}" in closed["error"]
            assert post(api, ca, "/verdict", "{}", **session)[0] == 401
            assert post(api, ca, "/login", json.dumps({"token": other.token}))[0] == 200
        with api.daemon.connect() as connection:
            assert [each.name for each in issuer.find_logins(Cluster(connection))] == ["other"]


@pytest.mark.release
def test_a_ca_for_other_names_is_replaced_only_after_a_confirmation(tmp_path, page, monkeypatch):
    monkeypatch.setattr(api_server, "START_TIMEOUT_S", 0)
    with running_api(tmp_path, listens_at_once=False) as api:
        with api.daemon.connect() as connection:
            old = issuer.create_browser_ca(Cluster(connection), ["nas.test"])
        assert "will be replaced" in page(api, f"--open --port {api.port}", code=1)["error"]
        assert browser_ca(api) == old.certificate and not is_open(api)

        # The token is printed although another program has the port, which the server then waits for.
        with socket.create_server(("127.0.0.1", api.port)):
            assert page(api, f"--open --port {api.port} --yes", code=1)["token"]
            wait_until(lambda: "retrying" in (tmp_path / "stderr").read_text(), "the server has tried")
        wait_until(lambda: is_open(api), "the server listens")
        new = CertificateAuthority(browser_ca(api), "")
        assert set(map(str, issuer.permitted_names(new))) == {"nas.test", "127.0.0.1/32"}


@pytest.mark.long
def test_a_single_servers_page_shows_nothing_of_a_cluster(tmp_path):
    with (
        running_api(tmp_path, listens_at_once=False) as api,
        login_link(api.daemon.socket) as link,
        open_page(link) as page,
    ):
        text = page.read_all_views()
    assert "Server" in text and "Event scripts" in text
    assert [words for words in CLUSTER_WORDS if words in text] == []


@pytest.mark.release
def test_a_login_has_a_persons_name_and_its_logout_is_stored_for_all_nodes(tmp_path, page):
    with running_api(tmp_path, listens_at_once=False) as api:
        login = page(api, f"--open --port {api.port} --name Änna")
        ca = browser_ca(api)

        def log_in():
            _status, answer, cookie = post(api, ca, "/login", json.dumps({"token": login["token"]}))
            return {KEY_HEADER: answer["key"], "Cookie": cookie}

        left, other = log_in(), log_in()
        assert "Änna (administer)" in api.audit_log.read_text()
        assert post(api, ca, "/logout", "{}", **left)[:2] == (200, {})
        assert [post(api, ca, "/verdict", "{}", **each)[0] for each in (left, other)] == [401, 200]

        # A server that starts, here or on another node, has only the database.
        async def accepted():
            authenticator = Authenticator(str(api.daemon.socket))
            await authenticator.refresh()
            sessions = Sessions(
                authenticator.session_secret, authenticator.is_valid, authenticator.is_logged_out
            )
            secrets = [(each["Cookie"].partition("=")[2], each[KEY_HEADER]) for each in (left, other)]
            return [sessions.find(*each, time.time()) is not None for each in secrets]

        assert asyncio.run(accepted()) == [False, True]

# SPDX-License-Identifier: GPL-3.0-or-later
"""The API's limits, certificates, audit log and error codes, against a real server on the loopback."""

from __future__ import annotations

import hashlib
import http.client
import json
import os
import re
import ssl
import subprocess
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest import mock

import grpc
import pytest

from ctdbpy.admin.commands import (
    addresses,
    backups,
    cluster,
    databases,
    domain,
    exports,
    fences,
    nodes,
    shares,
)
from ctdbpy.admin.commands.definition import Role
from ctdbpy.admin.logins import issuer
from ctdbpy.admin.remote.channels import tls_settings
from ctdbpy.admin.remote.messages import PATHS, decode_arguments, encode_request, new_message, request_class
from ctdbpy.api.client import Client, Credentials
from ctdbpy.api.grpc.methods import _check_only_node_0_can_be_meant
from ctdbpy.api.tls_proxy import SiteCertificate
from ctdbpy.api.web.server import KEY_HEADER
from ctdbpy.cli.ctdbctl.framework.session import print_note
from ctdbpy.cli.ctdbctl.program import main
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError, HostError, InvalidArgument
from tests.cluster.browser import Browser
from tests.tidy.tree import ROOT
from tests.unit.api import test_server
from tests.unit.daemon.conftest import LIMIT_S, wait_until

api = test_server.api
Code = grpc.StatusCode
TOMORROW = datetime.now(UTC) + timedelta(days=1)
HEALTH = "/grpc.health.v1.Health"


def connect(api, credentials):
    tls, options = tls_settings(credentials)
    options = [each for each in options if "keepalive" not in each[0] and "ping" not in each[0]]
    return grpc.secure_channel(api.host, tls, [*options, ("grpc.use_local_subchannel_pool", 1)])


def post(api, ca, path, body, **headers):
    context = ssl.create_default_context(cadata=ca)
    context.set_alpn_protocols(["h2", "http/1.1"])
    with closing(http.client.HTTPSConnection(api.host, context=context, timeout=LIMIT_S)) as connection:
        connection.request("POST", path, body, {"Content-Type": "application/json", **headers})
        response = connection.getresponse()
        return response.status, json.load(response), response.getheader("Set-Cookie", "").partition(";")[0]


def browser_trusts(api, ca):
    with suppress(ssl.SSLCertVerificationError):
        return bool(post(api, ca, "/logout", "{}"))
    return False


def peak_mb(api):
    peak = int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{api.pid}/status").read_text())[1]) >> 10
    print(f"peak: {peak} MB")
    return peak


@pytest.fixture(scope="module")
def browser_ca(api):
    assert not browser_trusts(api, api.authority().certificate)
    with api.daemon.connect() as connection:
        ca = issuer.create_browser_ca(Cluster(connection), ["127.0.0.1", "localhost", "storage"]).certificate
    wait_until(lambda: browser_trusts(api, ca), "the API uses the new CA")
    return ca


@pytest.fixture
def ctdbctl(api, monkeypatch, capfd, tmp_path):
    monkeypatch.setenv("CTDB_TEST_MODE", "1")
    monkeypatch.setenv("CTDB_BASE", str(api.daemon.base))
    monkeypatch.chdir(tmp_path)

    def run(line, code=0):
        assert main(["--socket", str(api.daemon.socket), *line.split()]) == code, capfd.readouterr()
        return capfd.readouterr()[bool(code)]

    return run


@pytest.mark.release
@pytest.mark.parametrize("compression", [None, pytest.param(grpc.Compression.Gzip, marks=pytest.mark.long)])
@pytest.mark.parametrize("path", ["/ctdbpy.api.v1.Databases/Load", f"{HEALTH}/Check"])
def test_large_requests_without_a_grant_take_little_memory(api, path, compression):
    request = bytes(15 << 20)
    with connect(api, Credentials(api.authority().certificate)) as channel:
        options = {"timeout": 90, "metadata": (("authorization", "Bearer old"),), "compression": compression}
        calls = [channel.unary_unary(path).future(request, **options) for _ in range(30)]
        codes = {call.code() for call in calls}
    assert codes <= ({Code.UNAVAILABLE, Code.INVALID_ARGUMENT} if HEALTH in path else {Code.UNAUTHENTICATED})
    assert peak_mb(api) < 256


@pytest.mark.long
def test_many_open_calls_without_a_grant_take_little_memory(api):
    stranger = Credentials(api.authority().certificate)
    with ExitStack() as stack:
        channels = [stack.enter_context(connect(api, stranger)) for _ in range(40)]
        calls = [
            each.unary_stream(f"{HEALTH}/Watch")(b"", timeout=200) for each in channels for _ in range(190)
        ]
        for call in calls:
            with suppress(grpc.RpcError):
                next(call)
        # Not with `Client`: it gives up on a server that answers a ping a second late.
        with connect(api, api.credentials("calm", Role.VIEW)) as channel:
            assert channel.unary_unary(PATHS[cluster.leader])(b"", timeout=90)
    assert peak_mb(api) < 256
    assert "too much data without credentials" in api.audit_log.read_text()


@pytest.mark.release
@pytest.mark.parametrize("compression", list(grpc.Compression))
def test_a_grant_may_send_large_and_compressed_requests(api, compression):
    request = new_message("ClusterWhyAddressRequest", address="x" * (15 << 20)).SerializeToString()
    with connect(api, api.credentials("bulk", Role.VIEW)) as channel:
        # This method has no fields, and ignores unknown ones.
        method = channel.unary_unary(PATHS[cluster.leader])
        calls = [method.future(request, timeout=90, compression=compression) for _ in range(2)]
        assert {call.code() for call in calls} == {Code.OK}


@pytest.mark.long
def test_a_flood_of_queries_is_answered_or_busy_and_does_not_block_authentication(api):
    with ExitStack() as stack:
        flooder = api.credentials("flooder", Role.VIEW)
        methods = [
            stack.enter_context(connect(api, flooder)).unary_unary(PATHS[cluster.judge]) for _ in range(10)
        ]
        requests = [encode_request(cluster.judge, {"settle_s": number / 1e6}) for number in range(2000)]
        calls = [
            methods[n % 10].future(each.SerializeToString(), timeout=200) for n, each in enumerate(requests)
        ]
        wait_until(lambda: any(call.done() and call.code() != Code.OK for call in calls), "the queue is full")
        with Client(api.host, credentials=api.credentials("newcomer", Role.OPERATE)) as client:
            assert client.nodes.enable(node=0).done
        assert {call.code() for call in calls} == {Code.OK, Code.RESOURCE_EXHAUSTED}


@pytest.mark.release
def test_reasons_and_the_audit_log_name_the_grant(api, browser_ca, ctdbctl):
    ctdbctl("api grant alice --role operate --token")
    alice = Credentials.read("alice.pem")
    with Client(api.host, credentials=alice) as client:
        client.nodes.disable(node=0)
    for command in ("why 0", "events"):
        assert "asked for by 'alice' at 127.0.0.1 through the API" in ctdbctl(f"--json {command}")
    _, answer, cookie = post(api, browser_ca, "/login", json.dumps({"token": alice.token}))
    session = {"Cookie": cookie, KEY_HEADER: answer["key"]}
    resume = json.dumps({"id": "0" * 16, "action": "resume", "node": 0})
    assert post(api, browser_ca, "/act", resume, **session)[0] == 200
    wait_until(lambda: ctdbctl("--json events").count("'alice' at") > 1, "the web UI's action has her name")
    ctdbctl("api revoke alice --yes")
    wait_until(lambda: "revoked grant: alice" in api.audit_log.read_text(), "the API knows it")
    assert post(api, browser_ca, "/act", resume, **session)[0] == 401
    for _ in range(3):
        test_server.refusal(api, alice)
    log = api.audit_log.read_text()
    assert log.count("alice at 127.0.0.1: refused") == 1
    assert "new grant: alice" in log and "alice at 127.0.0.1 on the web" in log and alice.token not in log
    by_ctdbctl = (api.daemon.base / "var/api-audit.log").read_text()
    assert "granted role operate to 'alice'" in by_ctdbctl and "revoked the grants of 'alice'" in by_ctdbctl


def test_a_grant_replaces_only_credentials_and_expired_ones_are_marked(api, ctdbctl):
    Path("server.pem").write_text("a key")
    assert "will be overwritten" in ctdbctl("api grant server", 1)
    assert Path("server.pem").read_text() == "a key"
    ctdbctl("api grant server --yes")
    ctdbctl("api grant server")
    api.credentials("late", Role.VIEW, with_token=True, days=-1)
    listed = json.loads(ctdbctl("--json api list"))["grants"]
    assert [each["grant"] for each in listed if each["expired"]] == ["late"]


@pytest.mark.parametrize(
    ("body", "status"), [("[" * 15000, 400), (r'{"token": "\ud800"}', 401)], ids=["nested", "surrogate"]
)
def test_a_malformed_login_is_refused(api, browser_ca, body, status):
    assert post(api, browser_ca, "/login", body)[0] == status


def test_wrong_arguments_have_fitting_codes(api):
    with grpc.insecure_channel(api.unix) as channel:
        for command, arguments, code in (
            (nodes.disable, {"node": 7}, Code.NOT_FOUND),
            (nodes.ban, {"seconds": 0}, Code.INVALID_ARGUMENT),
            (addresses.move, {"node": 0, "address": "nonsense"}, Code.INVALID_ARGUMENT),
            (addresses.move, {"node": 0, "address": "192.0.2.1"}, Code.NOT_FOUND),
            (shares.add, {"share": "a]b", "path": "/srv/a"}, Code.INVALID_ARGUMENT),
            (exports.add, {"path": "relative", "clients": ["*"]}, Code.INVALID_ARGUMENT),
            (domain.join, {"realm": "a b", "name": "nas", "password": "x"}, Code.INVALID_ARGUMENT),
        ):
            request = encode_request(command, arguments).SerializeToString()
            assert channel.unary_unary(PATHS[command]).future(request, timeout=LIMIT_S).code() is code
        request = new_message("EventsWatchRequest", after="nonsense").SerializeToString()
        assert channel.unary_stream("/ctdbpy.api.v1.Events/Watch")(request).code() is Code.INVALID_ARGUMENT


def test_an_omitted_node_is_node_0_only_for_old_clients_and_is_logged(api):
    for command in (addresses.move, fences.test, nodes.confirm_off):
        assert decode_arguments(command, request_class(command)())["node"] == 0
        with pytest.raises(InvalidArgument, match="'node' is missing"):
            encode_request(command, {})
    with (
        grpc.insecure_channel(api.unix) as channel,
        pytest.raises(grpc.RpcError, match=r"is missing.*node 0"),
    ):
        channel.unary_unary(PATHS[nodes.confirm_off])(b"", timeout=LIMIT_S)
    assert "Nodes.ConfirmOff node=0 (the request has no node" in api.audit_log.read_text()


@pytest.mark.parametrize("count", [2, 3])
def test_an_omitted_node_is_confirmed_off_only_if_node_0_alone_is_lost(make, count):
    with (
        make(count, conf="[cluster]\nquorum = none\n")[1].start().connect() as connection,
        pytest.raises(InvalidArgument) if count > 2 else ExitStack(),
    ):
        _check_only_node_0_can_be_meant(Cluster(connection))


def test_the_logs_have_all_arguments_and_refusals_but_no_trace_of_a_password(api):
    arguments = {"realm": "no realm " * 50, "name": "nas", "user": "anna", "password": "Secret1"}
    join = encode_request(domain.join, arguments, "join").SerializeToString()
    get = encode_request(databases.get, {"database": issuer.DATABASE}).SerializeToString()
    with grpc.insecure_channel(api.unix) as channel:
        for command, request in ((domain.join, join), (databases.get, get)):
            assert channel.unary_unary(PATHS[command]).future(request, timeout=LIMIT_S).exception()
    log, journal = api.audit_log.read_text(), (api.daemon.base / "run/api-orders").read_text()
    assert "user='anna'" in log and "Databases.Get 'ctdbpy_api.tdb': refused" in log
    assert '"join"' in journal and "Secret1" not in log + journal
    assert hashlib.sha256(b"Domain.Join" + join).hexdigest() not in journal


def test_the_journal_has_no_fast_hash_of_a_backups_passphrase(api):
    arguments = {"directory": "relative", "passphrase": "a long secret"}
    request = encode_request(backups.create, arguments, "backup").SerializeToString()
    with grpc.insecure_channel(api.unix) as channel:
        assert channel.unary_unary(PATHS[backups.create]).future(request, timeout=LIMIT_S).exception()
    journal = (api.daemon.base / "run/api-orders").read_text()
    assert '"backup"' in journal and hashlib.sha256(b"Backups.Create" + request).hexdigest() not in journal


@pytest.mark.long
def test_chromium_accepts_the_ca_for_browsers(api, browser_ca):
    with Browser(trusts=browser_ca) as browser:
        for host in ("127.0.0.1", "localhost"):
            assert "errorText" not in browser.call("Page.navigate", url=f"https://{host}:{api.port}/")


@pytest.mark.release
def test_the_grants_are_read_after_a_commit_has_ended(api):
    api.credentials("patient", Role.VIEW)
    locked_twice = mock.patch("fcntl.lockf", side_effect=[BlockingIOError, BlockingIOError, None] * 2)
    with api.daemon.connect() as connection, locked_twice:
        for _ in range(2):
            assert "patient" in [each.name for each in issuer.find_logins(Cluster(connection))]


@pytest.mark.release
def test_notes_on_stderr_are_escaped(capsys):
    print_note("M\udcfcller \x1b]0;title\x07")
    assert capsys.readouterr().err == "M\\xfcller \\x1b]0;title\\x07\n"


@pytest.mark.long
def test_the_ca_for_browsers_signs_for_no_other_site_and_credentials_keep_working(tmp_path, capfd):
    def is_valid_for(ca, host):
        (tmp_path / "ca.pem").write_text(ca.certificate)
        leaf, _ = issuer.issue_certificate(ca, "leaf", TOMORROW, for_server=True, hosts=[host])
        verify = ["openssl", "verify", "-CAfile", tmp_path / "ca.pem"]
        return subprocess.run(verify, input=leaf.encode(), capture_output=True).returncode == 0

    with test_server.running_api(tmp_path) as api, api.daemon.connect() as connection:
        earlier = api.credentials("earlier", Role.VIEW)
        hosts = (
            "nas.example.org",
            "www.example.org",
            "127.0.0.1",
            "192.0.2.1",
            "2001:db8::1",
            "storage",
            "bank.storage",
        )
        for name, valid in (
            ("storage", "storage"),
            ("NAS.example.org.", "nas.example.org"),
            ("127.0.0.0/24", "127.0.0.1"),
        ):
            ca = issuer.create_browser_ca(Cluster(connection), [name])
            assert [host for host in hosts if is_valid_for(ca, host)] == [valid]
        with pytest.raises(InvalidArgument):
            issuer.create_browser_ca(Cluster(connection), ["https://nas"])
        assert main(["--socket", str(api.daemon.socket), "api", "browser-ca"]) == 0
        assert capfd.readouterr().out == ca.certificate
        wait_until(lambda: browser_trusts(api, ca.certificate), "the API uses the new CA")
        with Client(api.host, credentials=earlier) as client:
            assert client.cluster.leader().leader == 0


@pytest.mark.long
def test_browsers_get_the_sites_certificate_also_after_a_renewal(tmp_path):
    file = tmp_path / "site.pem"

    def renew():
        ca = issuer._create_ca()
        pair = issuer.issue_certificate(ca, "nas", TOMORROW, for_server=True, hosts=["127.0.0.1"])
        file.write_text("".join(pair), encoding="utf-8-sig", newline="\r\n")
        return ca.certificate

    ca = renew()
    with test_server.running_api(tmp_path, "--certificate", str(file)) as api:
        assert browser_trusts(api, ca)
        file.write_text("half a file")
        assert browser_trusts(api, ca)
        with pytest.raises(HostError, match="must be in PEM"):
            SiteCertificate(file, file)
        assert browser_trusts(api, renew())
        with Client(api.host, credentials=api.credentials("program", Role.VIEW)) as client:
            assert client.cluster.leader().leader == 0


GO_CLIENT = """
package main
import ("context"; "fmt"; "net"; "os"; "google.golang.org/grpc"; v1 "ctdbpy/api/v1")
func main() {
    dial := func(context.Context, string) (net.Conn, error) { return net.Dial("unix", os.Args[1]) }
    channel, _ := grpc.Dial("localhost", grpc.WithInsecure(), grpc.WithContextDialer(dial))
    for _, pnn := range []uint32{0, 7} {
        _, err := v1.NewNodesClient(channel).Enable(context.Background(), &v1.NodesEnableRequest{Node: &pnn})
        fmt.Println(grpc.Code(err))
    }
}
"""


@pytest.mark.long
@pytest.mark.timeout(600)
def test_a_generated_go_client_compiles_and_gets_answers(api, tmp_path):
    sources = tmp_path / "src"
    sources.mkdir()
    protos = [path.relative_to(ROOT) for path in ROOT.glob("ctdbpy/api/v1/*.proto")]
    subprocess.run(
        ["protoc", f"--go_out={sources}", f"--go-grpc_out={sources}", *protos], cwd=ROOT, check=True
    )
    (tmp_path / "main.go").write_text(GO_CLIENT)
    go = {"GO111MODULE": "off", "GOPATH": f"{tmp_path}:/usr/share/gocode", "GOCACHE": f"{tmp_path}/cache"}
    argv = ["go", "run", tmp_path / "main.go", api.unix.removeprefix("unix:")]
    assert subprocess.check_output(argv, env=os.environ | go).split() == [b"OK", b"NotFound"]


def test_a_dry_run_reaches_a_server_that_has_them(api):
    with Client(api.unix) as client, pytest.raises(ClientError, match="no setting"):
        client.users.set(user="nina", dry_run=True)

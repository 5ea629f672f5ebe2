# SPDX-License-Identifier: GPL-3.0-or-later
"""The API as its callers meet it: on the Unix socket and with TLS, with good, bad and no credentials."""

from __future__ import annotations

import asyncio
import json
import math
import os
import re
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf.descriptor import FieldDescriptor

from ctdbpy.admin.commands import cluster, nodes
from ctdbpy.admin.commands.databases import Record
from ctdbpy.admin.commands.definition import Role
from ctdbpy.admin.commands.scripts import EventRun, ScriptRun
from ctdbpy.admin.commands.table import ROLES
from ctdbpy.admin.logins import issuer
from ctdbpy.admin.remote.channels import start_position
from ctdbpy.admin.remote.messages import (
    PATHS,
    REQUEST_ID,
    decode_answer,
    encode_answer,
    encode_request,
    message_class,
    new_message,
    request_class,
)
from ctdbpy.api.changes.streams import STREAMS_MAX
from ctdbpy.api.client import ApiError, AsyncClient, Client, Credentials, Follower
from ctdbpy.cli.ctdbctl.program import main
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError
from ctdbpy.servers.api.records import CertificateAuthority
from tests.unit.cli.test_json_fields import fields as paths_in
from tests.unit.daemon.conftest import LIMIT_S, Daemon, own_network, wait_until


class Api:
    """A daemon, its API, and who may use it."""

    def __init__(self, daemon: Daemon, port: int, audit_log: Path, pid: int) -> None:
        self.pid = pid
        self.daemon = daemon
        self.host = f"127.0.0.1:{port}"
        self.port = port
        self.audit_log = audit_log

    @property
    def unix(self) -> str:
        return f"unix:{self.daemon.base}/run/api.socket"

    def credentials(self, name: str, role: Role, *, with_token: bool = False, days: int = 1) -> Credentials:
        with self.daemon.connect() as connection:
            return issuer.add_login(Cluster(connection), name, role, days, with_token=with_token)[1]

    def authority(self) -> CertificateAuthority:
        with self.daemon.connect() as connection:
            return issuer.get_or_create_ca(Cluster(connection))


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    with running_api(tmp_path_factory.mktemp("api")) as running:
        yield running


@contextmanager
def running_api(folder: Path, *options: str, listens_at_once: bool = True) -> Iterator[Api]:
    net, port = own_network()
    daemon = Daemon(folder / "n0", [f"{net}.1"], 0, port).start()
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    with (folder / "stderr").open("w") as errors:
        server = subprocess.Popen(
            [
                *(sys.executable, "-P", "-m", "ctdbpy.api.server", "--audit-log", folder / "audit"),
                *(("--listen", f"127.0.0.1:{port}") if listens_at_once else ()),
                *options,
            ],
            env={**os.environ, "CTDB_TEST_MODE": "1", "CTDB_BASE": str(daemon.base)},
            stderr=errors,
        )

    def listens() -> bool:
        assert server.poll() is None, (folder / "stderr").read_text()
        if not listens_at_once:
            return (daemon.base / "run/api.socket").exists()
        return "listening on" in (folder / "stderr").read_text()

    try:
        wait_until(listens, "the API listens")
        yield Api(daemon, port, folder / "audit", server.pid)
    finally:
        server.terminate()
        assert server.wait(LIMIT_S) == 0, (folder / "stderr").read_text()
        daemon.process.kill()  # type: ignore[union-attr]
        daemon.wait()


@pytest.mark.release
def test_root_uses_the_unix_socket_and_nobody_else_may_open_it(api: Api) -> None:
    path = api.daemon.base / "run" / "api.socket"
    assert path.stat().st_mode & 0o777 == 0o600
    with Client(api.unix) as client:
        assert client.cluster.status().this_node == 0
        assert client.nodes.disable(node=0).done == "node 0 is disabled"
        assert client.nodes.enable(node=0).done == "node 0 is enabled"
    assert (
        "root (administer) at this node: Nodes.Disable node=0: node 0 is disabled"
        in api.audit_log.read_text()
    )


@pytest.mark.parametrize("with_token", [False, True])
def test_a_role_allows_what_it_says_and_no_more(api: Api, with_token: bool) -> None:
    viewer = api.credentials("viewer", Role.VIEW, with_token=with_token)
    with Client(api.host, credentials=viewer) as client:
        assert [each.node for each in client.nodes.list().nodes] == [0]
        with pytest.raises(ApiError, match="it needs the role 'operate', and yours is 'view'") as refused:
            client.nodes.disable(node=0)
        assert refused.value.code == "role_too_low"
    assert "viewer (view) at 127.0.0.1: Nodes.Disable: refused" in api.audit_log.read_text()
    operator = api.credentials("operator", Role.OPERATE, with_token=with_token)
    with Client(api.host, credentials=operator) as client:
        assert client.nodes.enable(node=0).done == "node 0 was not disabled"
        with pytest.raises(ApiError, match="it needs the role 'administer'"):
            client.databases.get(database="secrets.tdb", key=b"key")


def refusal(api: Api, credentials: Credentials) -> ApiError:
    """The answer to a caller who may not come in."""
    with Client(api.host, credentials=credentials) as client, pytest.raises(ApiError) as refused:
        client.cluster.status()
    assert refused.value.code == "no_credentials"
    return refused.value


def test_who_has_no_valid_credentials_is_told_why_and_nothing_else(api: Api) -> None:
    authority = api.authority()
    assert "without credentials" in refusal(api, Credentials(authority.certificate)).reason
    assert "was revoked" in refusal(api, Credentials(authority.certificate, token="wrong")).reason
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    stranger = Credentials(
        authority.certificate, *issuer.issue_certificate(issuer._create_ca(), "stranger", tomorrow)
    )
    assert "it is of another cluster" in refusal(api, stranger).reason
    expired = Credentials(
        authority.certificate,
        *issuer.issue_certificate(authority, "late", datetime.now(UTC) - timedelta(minutes=1)),
    )
    assert "it has expired" in refusal(api, expired).reason
    # Signed by the authority, but never granted.
    ungranted = Credentials(
        authority.certificate, *issuer.issue_certificate(authority, "ungranted", tomorrow)
    )
    assert "was revoked" in refusal(api, ungranted).reason


@pytest.mark.release
def test_a_revoked_grant_ends_soon_also_for_open_connections(api: Api) -> None:
    with Client(api.host, credentials=api.credentials("guest", Role.VIEW)) as client:
        assert client.cluster.leader().leader == 0
        with api.daemon.connect() as connection:
            assert issuer.revoke(Cluster(connection), "guest") == 1

        def is_refused() -> bool:
            try:
                client.cluster.leader()
            except ApiError as error:
                return error.code == "no_credentials"
            return False

        wait_until(is_refused, "the grant has ended", 5)


def test_only_tls_1_3_is_spoken(api: Api) -> None:
    context = ssl.create_default_context(cadata=api.authority().certificate)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with socket.create_connection(("127.0.0.1", api.port)) as plain, pytest.raises(ssl.SSLError):
        context.wrap_socket(plain, server_hostname="ctdbpy-api")


def test_an_order_acts_once_however_often_it_is_sent(api: Api) -> None:
    def send(command: Any, facts: dict[str, object], request_id: str) -> Any:
        request = encode_request(command, facts, request_id)
        with grpc.insecure_channel(api.unix) as channel:
            method = channel.unary_unary(
                PATHS[command], type(request).SerializeToString, message_class("Done").FromString
            )
            return method(request, timeout=LIMIT_S)

    first = send(nodes.disable, {"node": 0}, "one")
    assert first.done == "node 0 is disabled"
    send(nodes.enable, {"node": 0}, "two")
    assert send(nodes.disable, {"node": 0}, "one") == first
    with Client(api.unix) as client:
        assert "DISABLED" not in client.nodes.list().nodes[0].state
    with pytest.raises(grpc.RpcError) as refused:
        send(nodes.stop, {"node": 0}, "one")
    assert refused.value.code() is grpc.StatusCode.ALREADY_EXISTS


def test_records_are_stored_found_and_traversed(api: Api) -> None:
    with Client(api.unix) as client:
        client.databases.attach(database="kept.tdb", kind="persistent")
        records = tuple(Record(b"key %d" % number, b"value") for number in range(1200))
        assert client.databases.put(database="kept.tdb", records=records).records == 1200
        assert client.databases.get(database="kept.tdb", key=b"key 7").value == b"value"
        assert {each for each in client.traverse("kept.tdb") if each.key.startswith(b"key")} == set(records)
        for name in ("ctdbpy_api.tdb", "0x" + "0" * 9):
            with pytest.raises(ApiError):
                client.databases.get(database=name, key=b"authority")
        with pytest.raises(ApiError, match="over the API"):
            list(client.traverse(issuer.DATABASE))


def test_events_are_told_again_after_a_position(api: Api) -> None:
    with Client(api.unix) as client:
        client.nodes.disable(node=0)
        stream = client.events()
        told = [next(stream) for _ in range(3)]
        stream.close()  # type: ignore[attr-defined]
        again = client.events(told[0].position)
        assert [next(again) for _ in range(2)] == told[1:]
        again.close()  # type: ignore[attr-defined]
        with pytest.raises(ApiError, match="it is not the position"):
            next(client.events("nonsense"))
        client.nodes.enable(node=0)


def test_a_stream_of_new_events_is_resumed_before_its_first_event(api: Api) -> None:
    """A node may be lost while nothing happens. The next one then tells of the loss."""
    request = new_message("EventsWatchRequest", only_new=True)
    with Client(api.unix) as client, grpc.insecure_channel(api.unix) as channel:
        client.nodes.enable(node=0)
        watch = channel.unary_stream(
            "/ctdbpy.api.v1.Events/Watch", type(request).SerializeToString, message_class("Event").FromString
        )(request, timeout=LIMIT_S)
        begin = start_position(watch.initial_metadata())
        watch.cancel()
        client.nodes.disable(node=0)
        event = next(client.events(begin))
        assert (event.kind, event.state) == ("flags", "DISABLED")
        client.nodes.enable(node=0)


@pytest.mark.release
def test_large_records_are_traversed_and_a_caller_who_does_not_read_costs_little(api: Api) -> None:
    def memory_mb() -> float:
        status = Path(f"/proc/{api.pid}/status").read_text()
        return int(re.search(r"VmRSS:\s+(\d+) kB", status)[1]) / 1024  # type: ignore[index]

    request = new_message("DatabasesTraverseRequest", database="large.tdb")
    # A message with all records would be larger than this caller takes.
    options = [("grpc.max_receive_message_length", 2 << 20)]
    with Client(api.unix) as client, grpc.insecure_channel(api.unix, options) as channel:
        client.databases.attach(database="large.tdb", kind="persistent")
        for part in range(8):
            records = tuple(Record(b"%d %d" % (part, number), bytes(100_000)) for number in range(80))
            client.databases.put(database="large.tdb", records=records)
        traverse = channel.unary_stream(
            "/ctdbpy.api.v1.Databases/Traverse",
            type(request).SerializeToString,
            message_class("Records").FromString,
        )
        parts: Iterator[Any] = traverse(request, timeout=LIMIT_S)
        found = [each for part in parts for each in part.records]
        assert sum(len(each.value) == 100_000 for each in found) == 8 * 80
        before_mb = memory_mb()
        idle: list[Any] = [traverse(request, timeout=LIMIT_S) for _ in range(8)]
        for each in idle:
            assert next(each).records
        # Each of them would be 64 MB.
        for _ in range(20):
            client.cluster.leader()
            assert memory_mb() - before_mb < 8 * 16
        for each in idle:
            each.cancel()
        client.databases.wipe(database="large.tdb")


Type = FieldDescriptor
#: Values that no sensible caller sends.
ODD: dict[int, tuple[Any, ...]] = {
    Type.TYPE_UINT32: (77, 2**32 - 1, 0xF0000002),
    Type.TYPE_INT64: (-1, 2**63 - 1, -(2**63)),
    Type.TYPE_DOUBLE: (math.nan, -1.0, 1e300),
    Type.TYPE_STRING: ("\0", "x" * 100_000, "../é\n; y"),
    Type.TYPE_BYTES: (b"", b"\0" * 100_000, b"\xff"),
    Type.TYPE_BOOL: (True, False, True),
}


@pytest.mark.release
@pytest.mark.parametrize("choice", [0, *(pytest.param(each, marks=pytest.mark.long) for each in (1, 2))])
def test_whatever_a_request_has_the_error_is_clear(api: Api, choice: int) -> None:
    told = {}
    with grpc.insecure_channel(api.unix) as channel:
        for command, path in PATHS.items():
            request = request_class(command)()
            fields = [each for each in request.DESCRIPTOR.fields if each.name != REQUEST_ID]
            for field in fields:
                if field.type in ODD:
                    value = ODD[field.type][choice]
                    if hasattr(getattr(request, field.name), "append"):
                        getattr(request, field.name).append(value)
                    else:
                        setattr(request, field.name, value)
            if not fields and command in ROLES and ROLES[command] is not Role.VIEW:
                continue
            try:
                channel.unary_unary(path, type(request).SerializeToString)(request, timeout=LIMIT_S)
            except grpc.RpcError as error:
                metadata: Any = error.trailing_metadata() or ()
                found = dict(metadata).get("ctdbpy-problem-bin")
                problem: Any = message_class("Problem").FromString(found or b"")
                if problem.code in ("", "defect") or not problem.reason or not problem.repair:
                    told[path] = error.code(), error.details()
    assert told == {}


def test_a_ready_answer_is_only_for_the_same_request_and_ends_with_an_order(api: Api) -> None:
    with Client(api.unix) as client:
        for order, is_disabled in ((client.nodes.disable, True), (client.nodes.enable, False)):
            order(node=0)
            for _ in range(3):
                assert ("DISABLED" in client.nodes.list().nodes[0].state) == is_disabled
    with grpc.insecure_channel(api.unix) as channel:
        ask: Any = channel.unary_unary(PATHS[nodes.list_])
        assert ask(b"", timeout=LIMIT_S)
        with pytest.raises(grpc.RpcError, match="cannot read the request") as refused:
            ask(b"\xff", timeout=LIMIT_S)
        assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT


def test_errors_say_what_to_do(api: Api) -> None:
    with Client(api.unix) as client, pytest.raises(ApiError) as refused:
        client.nodes.drain(node=7)
    assert (refused.value.code, bool(refused.value.repair)) == ("cannot", True)
    assert "there is no node 7" in refused.value.reason
    assert cluster.status.__doc__


def test_a_server_that_is_gone_is_named() -> None:
    with (
        Client("unix:/nonexistent/api.socket", timeout_s=5) as client,
        pytest.raises(ApiError, match="cannot reach the API at unix:/nonexistent"),
    ):
        client.cluster.status()


@pytest.mark.release
def test_ctdbctl_works_from_another_computer(api: Api, tmp_path: Path) -> None:
    file = tmp_path / "operator.pem"
    file.write_text(api.credentials("laptop", Role.OPERATE).text("for the test"))

    def ctdbctl(*words: str, credentials: Path = file) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-P", "-m", "ctdbpy.cli", "--api", api.host, *words],
            env={**os.environ, "CTDBPY_CREDENTIALS": str(credentials), "CTDB_SOCKET": "/nonexistent"},
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
            check=False,
        )

    assert ctdbctl("status", "--check").stdout == "OK: 1 node serves\n"
    assert ctdbctl("node", "enable", "0").stdout == "node 0 was not disabled\n"
    assert "cannot do this over the API" in ctdbctl("node", "memory").stderr
    assert "make them on a node" in ctdbctl("status", credentials=tmp_path / "missing").stderr


#: Their answers do not change from one moment to the next.
STEADY = """
node pnn; node pid; node runstate; node process 1; node role; node reload -y; node statistics-reset -y
db list; db seqnum same.tdb; db cat same.tdb; db keys same.tdb; db get same.tdb a; db push moving.tdb a b
ip list -n 0; tunable get monitorinterval; tunable list; config show --running; log level; fence status
"""
MOVING = "status; node statistics; db statistics same.tdb; top --count 1 --interval 0.2"


def test_ctdbctl_answers_the_same_through_the_api(api, capfd, monkeypatch):
    monkeypatch.setenv("CTDB_TEST_MODE", "1")
    monkeypatch.setenv("CTDB_BASE", str(api.daemon.base))
    with Client(api.unix) as client:
        client.databases.attach(database="same.tdb", kind="persistent")
        client.databases.attach(database="moving.tdb")
        client.databases.load(database="same.tdb", records=(Record(b"a", b"\xff"),))

    def both(line: str) -> Iterator[Any]:
        for way in (("--socket", str(api.daemon.socket)), ("--api", api.unix)):
            code = main([*way, "--json", *line.split()])
            said = capfd.readouterr()
            assert said.out and "error" not in json.loads(said.out), (line, said.err)
            yield code, json.loads(said.out)

    for line in re.split("[;\n]", STEADY.strip()):
        here, there = both(line)
        assert here == there, line
    for line in MOVING.split(";"):
        here, there = (set(paths_in(answer)) for _code, answer in both(line))
        assert here == there, line


@pytest.mark.parametrize(
    "line",
    [
        "script disable 10.own",
        "script list",
        "log show --follow",
        "cluster key make",
        "node file",
        "config set port 1",
    ],
)
def test_with_api_ctdbctl_leaves_its_own_computer_alone(line, tmp_path, monkeypatch, capfd):
    monkeypatch.setenv("CTDB_TEST_MODE", "1")
    monkeypatch.setenv("CTDB_BASE", str(tmp_path))
    script = tmp_path / "events/legacy/10.own.script"
    script.parent.mkdir(parents=True)
    script.touch(0o700)
    assert main(["--api", f"unix:{tmp_path}/none", *line.split()]) == 1
    assert "cannot do this over the API" in capfd.readouterr().err
    assert os.access(script, os.X_OK)


def test_a_transaction_stores_nothing_if_a_record_has_changed(api: Api) -> None:
    with Client(api.unix) as client:
        client.databases.attach(database="count.tdb", kind="persistent")
        missing = (Record(b"n", b""),)
        client.databases.load(database="count.tdb", records=(Record(b"n", b"1"),), expected=missing)
        with pytest.raises(ApiError) as refused:
            client.databases.load(database="count.tdb", records=(Record(b"n", b"2"),), expected=missing)
        assert refused.value.code == "conflict"
        assert client.databases.get(database="count.tdb", key=b"n").value == b"1"


@pytest.mark.release
def test_questions_pass_over_a_silent_host_also_many_at_once(api: Api) -> None:
    credentials = api.credentials("patient", Role.VIEW)

    async def ask(hosts: tuple[str, str]) -> list[int | None]:
        async with AsyncClient(*hosts, credentials=credentials, timeout_s=10) as client:
            return [
                each.leader for each in await asyncio.gather(*(client.cluster.leader() for _ in range(4)))
            ]

    with socket.create_server(("127.0.0.1", 0)) as silent:
        hosts = f"127.0.0.1:{silent.getsockname()[1]}", api.host
        with Client(*hosts, credentials=credentials, timeout_s=10) as client:
            assert client.cluster.leader().leader == 0
        assert asyncio.run(ask(hosts)) == [0] * 4


@pytest.mark.release
def test_a_second_server_leaves_the_first_its_socket(api: Api) -> None:
    second = subprocess.run(
        [sys.executable, "-P", "-m", "ctdbpy.api.server", "--audit-log", ""],
        env={**os.environ, "CTDB_TEST_MODE": "1", "CTDB_BASE": str(api.daemon.base)},
        capture_output=True,
        timeout=60,
        check=False,
    )
    assert second.returncode == 1
    assert (api.daemon.base / "run/api.socket").exists()


def test_streams_of_changes_need_credentials_and_are_forgotten_when_they_end(api: Api) -> None:
    stranger = Follower([api.host], "/srv", credentials=Credentials(api.authority().certificate))
    assert "without credentials" in next(iter(stranger)).reason
    request = new_message("ChangesFollowRequest", path="/srv").SerializeToString()
    with grpc.insecure_channel(api.unix) as channel:
        for _ in range(STREAMS_MAX + 10):
            stream: Any = channel.unary_stream("/ctdbpy.api.v1.Changes/Follow")(request, timeout=LIMIT_S)
            notice: Any = message_class("Notice").FromString(next(stream))
            assert notice.has_gap
            stream.cancel()


def test_both_clients_read_the_same_streams_even_inside_an_event_loop(api: Api) -> None:
    async def compare(blocking: Client) -> None:
        async with AsyncClient(api.unix) as client:
            await client.databases.attach(database="both.tdb", kind="persistent")
            await client.databases.put(database="both.tdb", records=(Record(b"key", b"Secr3t"),))
            pairs = [each async for each in client.traverse_with_headers("both.tdb")]
            assert pairs and pairs == list(blocking.traverse_with_headers("both.tdb"))
            assert await anext(client.events()) == next(blocking.events())
            with pytest.raises(ApiError, match="cannot find database"):
                await anext(client.traverse("missing.tdb"))

    with Client(api.unix) as blocking:
        asyncio.run(compare(blocking))
    assert "Secr3t" not in api.audit_log.read_text()


def test_control_characters_are_escaped_in_the_audit_log(api: Api) -> None:
    with Client(api.unix) as client, pytest.raises(ClientError):
        client.databases.wipe(database="odd\x1b.tdb")
    log = api.audit_log.read_text()
    assert r"odd\x1b.tdb" in log and "\x1b" not in log


def test_an_answer_may_have_bytes_that_are_not_utf8() -> None:
    answer = EventRun("monitor", (ScriptRun("60.odd", "OK", 0.0, "", "M\udcfcller \x1b\n"),))
    assert decode_answer(EventRun, encode_answer(answer)).scripts[0].output == "M\\xfcller \x1b\n"

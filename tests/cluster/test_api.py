# SPDX-License-Identifier: GPL-3.0-or-later
"""The API of a real cluster: every method through reflection, and events while a node loses its power."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Any

import grpc
import pytest
import yaml
from google.protobuf import descriptor_pb2, descriptor_pool

from ctdbpy.admin.remote.messages import message_class, new_message
from ctdbpy.api.client import Client
from ctdbpy.errors import LabError
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster, Samba
from tests.cluster.api_server import spawn_api, unix
from tests.tidy.tree import ROOT

ADDRESS = "10.78.0.201"
SERVING, NOT_SERVING = 1, 2
REFLECTION = "grpc.reflection.v1alpha"
#: Arguments for calls of every method. Fields that are not here keep their defaults.
SAMPLES: dict[str, Any] = {
    "node": 1,
    "address": ADDRESS,
    "client": "10.78.0.99",
    "network": "10.78.0.209/24",
    "interface": "pub0",
    "database": "kept.tdb",
    "kind": "persistent",
    "key": b"key",
    "event": "monitor",
    "role": "leader",
    "allowed": True,
    "seconds": 5,
    "tunable": "MonitorInterval",
    "value": "15",
    "level": "NOTICE",
    "state": "up",
    "mode": "readonly",
    "path": "/cluster",
    "dry_run": True,
}
#: These come last, in this order. Before them, changes and their opposites follow each other by themselves.
LAST = ["Databases.Put", "Databases.Get", "Databases.Traverse", "Databases.Wipe", "Nodes.Shutdown"]
NEED_SAMBA = [
    "Shares.List",
    "Shares.Show",
    "Shares.Options",
    "Shares.Set",
    "Shares.Continuous",
    "Shares.HandleSupport",
    "Shares.Snapshot",
    "Shares.FileIds",
    "Shares.Grant",
    "Shares.Revoke",
    "Nas.Dump",
    "Domain.Status",
]
FIRST = ["Databases.Attach"]
#: The cluster refuses these, and says why: the samples are incomplete, or do not fit this cluster.
REFUSED = {
    "Addresses.Create": "upstream's files",
    "Addresses.Destroy": "upstream's files",
    "Alerts.Add": "name for a receiver",
    "Alerts.Remove": "cannot find the receiver",
    "Alerts.Test": "cannot find the receiver",
    "Backups.Schedule": "upstream's files",
    "Backups.Unschedule": "upstream's files",
    "Drains.Cut": "not being drained",
    "Drains.Extend": "not being drained",
    "Drains.GiveUp": "not being drained",
    "Snapshots.List": "cannot find the export",
    "Nodes.Remove": "upstream's files",
    "Luns.Add": "absolute path",
    "Luns.Grow": "write a size",
    "Luns.Remove": "cannot find",
    "Luns.Revoke": "in a managed target",
    "Luns.Set": "cannot find the target",
    "Nas.Apply": "has no 'nodes'",
    "Clients.PlanClose": "has it open",
    "Clients.Close": "has it open",
    "Clients.FreeLocks": "no node has any",
    "Domain.Join": "the realm",
    "Domain.Leave": "password",
    "Nodes.ConfirmOff": "it runs",
    "Exports.Add": "no client",
    "Exports.Set": "no setting",
    "Exports.Remove": "cannot find",
    "Exports.Adopt": "give a directory",
    "Exports.Snapshot": "cannot find the export",
    "Groups.Add": "cannot use the group",
    "Groups.Remove": "cannot find the group",
    "Risks.Mute": "give a --reason",
    "Risks.Unmute": "no such muted risk",
    "Shares.Access": "give a share",
    "Shares.Add": "a name has",
    "Shares.Continuous": "has no share",
    "Shares.Set": "cannot find the share",
    "Shares.Adopt": "give shares",
    "Shares.FileIds": "cannot find a managed share",
    "Shares.Grant": "no such user or @group",
    "Shares.Options": "cannot find the share",
    "Shares.Rename": "a name has",
    "Shares.Show": "cannot find the share",
    "Shares.Revoke": "cannot find the share",
    "Shares.LocalOpenIds": "node",
    "Shares.Remove": "cannot",
    "Shares.Snapshot": "cannot",
    "Shares.Setup": "node",
    "Shares.UndoSetup": "node",
    "Users.Add": "cannot use the user",
    "Users.Disable": "cannot find the user",
    "Users.Enable": "cannot find the user",
    "Users.Remove": "cannot find the user",
    "Users.Set": "no setting",
    "Users.SetPassword": "cannot use this password",
    "Databases.Detach": "clients may attach",
    "Databases.Vacuum": "it is persistent",
    "Databases.Push": "it is persistent",
    "Databases.Mode": "it is persistent",
}


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    lab = Lab(nodes=3, clients=1)
    cluster = Cluster(lab, "ctdbpy", public_addresses=[f"{ADDRESS}/24", "10.78.0.202/24"], patient=True)
    lab.up()
    try:
        cluster.configure()
        for host in lab.nodes:
            cluster.start(host)
        for host in lab.nodes:
            spawn_api(lab, host)
        cluster.wait_healthy()
        logs = [lab.path(host, "/var/log/ctdb/api.log") for host in lab.nodes]
        wait_until(
            "the APIs listen", lambda: all("listening" in log.read_text() for log in logs), timeout_s=20
        )
        yield cluster
    finally:
        lab.down()


class Reflection:
    """What a client learns of a server that it knows nothing about."""

    def __init__(self, channel: grpc.Channel) -> None:
        self._pool = descriptor_pool.DescriptorPool()
        self._known: set[str] = set()
        request = message_class(f"{REFLECTION}.ServerReflectionRequest")
        response = message_class(f"{REFLECTION}.ServerReflectionResponse")
        self._ask = channel.stream_stream(
            f"/{REFLECTION}.ServerReflection/ServerReflectionInfo",
            request.SerializeToString,
            response.FromString,
        )
        self._request = request

    def ask(self, **question: str) -> Any:
        (answer,) = self._ask(iter([self._request(**question)]))
        return answer

    def services(self) -> list[str]:
        return [each.name for each in self.ask(list_services="*").list_services_response.service]

    def learn(self, **question: str) -> None:
        """Add a file and all that it imports."""
        for data in self.ask(**question).file_descriptor_response.file_descriptor_proto:
            file = descriptor_pb2.FileDescriptorProto.FromString(data)
            if file.name not in self._known:
                self._known.add(file.name)
                for name in file.dependency:
                    self.learn(file_by_filename=name)
                self._pool.AddSerializedFile(data)

    def methods(self, service: str) -> Any:
        self.learn(file_containing_symbol=service)
        return self._pool.FindServiceByName(service).methods


def call(channel: grpc.Channel, service: str, method: Any) -> str:
    """Call a method with the sample arguments. Returns "" or the error."""
    request = new_message(method.input_type.full_name)
    for field in method.input_type.fields:
        if field.name in SAMPLES and not (field.name == "node" and service == "Events"):
            is_record = (service, field.name) == ("Databases", "value")
            if hasattr(repeated := getattr(request, field.name), "append"):
                repeated.append(SAMPLES[field.name])
            else:
                setattr(request, field.name, b"value" if is_record else SAMPLES[field.name])
        elif field.name == "records":
            request.records.add(key=b"key", value=b"value")
    answer = message_class(method.output_type.full_name)
    kind: Callable[..., Any] = channel.unary_unary
    if method.name in ("Watch", "Follow", "Traverse"):
        kind = channel.unary_stream
    called = kind(
        f"/{method.containing_service.full_name}/{method.name}",
        type(request).SerializeToString,
        answer.FromString,
    )
    try:
        if method.name in ("Watch", "Follow"):
            stream = called(request, timeout=30)
            assert next(stream).ByteSize()
            stream.cancel()
        elif method.name == "Traverse":
            assert sum(len(each.records) for each in called(request, timeout=30))
        else:
            called(request, timeout=30)
    except grpc.RpcError as error:
        return str(error.details())
    return ""


def health(lab, host):
    request = new_message("grpc.health.v1.HealthCheckRequest", service="ctdbpy.api.v1.Cluster")
    with grpc.insecure_channel(unix(lab, host)) as channel:
        check: Any = channel.unary_unary("/grpc.health.v1.Health/Check")
        answer: Any = new_message("grpc.health.v1.HealthCheckResponse")
        answer.ParseFromString(check(request.SerializeToString(), timeout=30))
    return answer.status


@pytest.mark.release
def test_a_client_finds_and_calls_every_method_by_reflection(cluster: Cluster) -> None:
    lab = cluster.lab
    nodes = (f"  - {{number: {host[1:]}, address: {lab.address(host, 'private')}}}\n" for host in lab.nodes)
    SAMPLES["text"] = "nodes:\n" + "".join(nodes)
    pid = cluster.pid("n1")
    with grpc.insecure_channel(unix(lab, "n0")) as channel:
        server = Reflection(channel)
        services = [each for each in server.services() if each.startswith("ctdbpy.")]
        methods = {
            f"{service.rpartition('.')[2]}.{method.name}": method
            for service in services
            for method in server.methods(service)
        }
        protos = "".join(path.read_text() for path in (ROOT / "ctdbpy/api/v1").glob("*.proto"))
        assert server.ask(file_containing_symbol="ctdbpy.api.v1.Nodes.Drain").HasField(
            "file_descriptor_response"
        )
        assert len(methods) == protos.count("\n  rpc ")

        def call_all(names):
            return {name: why for name in names if (why := call(channel, name.split(".")[0], methods[name]))}

        failed = call_all([*FIRST, *(name for name in methods if name not in (*FIRST, *NEED_SAMBA, *LAST))])
        # Not earlier, or Shares.Setup would start smbd.
        Samba(lab).configure()
        failed |= call_all([*NEED_SAMBA, *LAST])
    assert {name: why for name, why in failed.items() if REFUSED.get(name, "\0") not in why} == {}
    # One of the methods has shut it down.
    cluster.wait_gone("n1", pid)
    assert [health(lab, host) for host in ("n0", "n1")] == [SERVING, NOT_SERVING]
    cluster.start("n1")
    cluster.wait_healthy()


@pytest.mark.long
def test_a_laptop_checks_and_applies_a_cluster_file(cluster: Cluster) -> None:
    lab, ctdbctl = cluster.lab, [sys.executable, "-P", "-m", "ctdbpy.cli"]
    lab.run("n0", [*ctdbctl, "api", "grant", "Zoë", "--role=administer", "-o", "/tmp/zoe.pem"], timeout_s=60)
    lab.path("c0", "/tmp/zoe.pem").write_bytes(lab.path("n0", "/tmp/zoe.pem").read_bytes())
    wanted = yaml.safe_load(lab.run("n0", [*ctdbctl, "config", "show"], timeout_s=60).stdout)
    wanted.setdefault("tunables", {})["MonitorInterval"] = 17
    lab.path("c0", "/tmp/new.yaml").write_text(yaml.safe_dump(wanted))
    lab.path("c0", "/tmp/bad.yaml").write_text("nodez: []\n")
    laptop = [*ctdbctl, "--api", lab.address("n0"), "--credentials", "/tmp/zoe.pem"]
    refused = lab.run("c0", [*laptop, "config", "check", "/tmp/bad.yaml"], timeout_s=60, check=False)
    assert refused.returncode == 1 and "nodez" in refused.stdout
    said = lab.run("c0", [*laptop, "config", "apply", "--yes", "/tmp/new.yaml"], timeout_s=60).stdout
    assert "stored on node 0, 1, 2" in said
    with Client(unix(lab, "n2")) as client:
        assert client.configuration.get_tunable(tunable="MonitorInterval").value == 17


@pytest.mark.long
def test_a_stream_of_events_outlives_the_node_that_it_came_from(cluster: Cluster) -> None:
    """The reader is on a client host. Nothing is missing, and nothing comes twice."""
    lab = cluster.lab
    grant = [sys.executable, "-P", "-m", "ctdbpy.cli", "api", "grant", "reader", "-o", "/tmp/reader.pem"]
    lab.run("n0", grant, timeout_s=20)
    lab.path("c0", "/tmp/reader.pem").write_text(lab.path("n0", "/tmp/reader.pem").read_text())
    out = lab.path("c0", "/tmp/events")
    hosts = [lab.address(host) for host in ("n2", "n0", "n1")]
    lab.spawn("c0", [sys.executable, "-m", "tests.cluster.event_reader", "/tmp/reader.pem", *hosts], out)

    def read() -> list[list[Any]]:
        text = out.read_text() if out.exists() else ""
        return [json.loads(line) for line in text.splitlines(keepends=True) if line.endswith("\n")]

    wait_until("the reader has begun", lambda: len(read()) > 5, timeout_s=20)
    with Client(unix(lab, "n0")) as client:
        for _ in range(3):
            client.nodes.disable(node=0, wait=False)
            client.nodes.enable(node=0, wait=False)
        lab.power_off("n2")
        before = datetime.now(UTC).isoformat(timespec="milliseconds")
        client.nodes.disable(node=0)
    reference = []
    with Client(unix(lab, "n1")) as client:
        for event in client.events():
            reference.append([event.told_by, event.number])
            if (event.told_by, event.node) == (0, 0) and "DISABLED" in event.state and event.at > before:
                break

    def missing() -> list[list[Any]]:
        numbers = [each[:2] for each in read()]
        return [each for each in reference if each not in numbers]

    try:
        wait_until("the reader has all events", lambda: not missing(), timeout_s=30)
    except LabError:
        raise AssertionError(f"missing: {missing()}, the last ones read: {read()[-10:]}") from None
    numbers = [tuple(each[:2]) for each in read()]
    assert len(set(numbers)) == len(numbers)

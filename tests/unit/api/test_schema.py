# SPDX-License-Identifier: GPL-3.0-or-later
"""The API's messages, the answers of commands and the JSON of ctdbctl have the same fields."""

from __future__ import annotations

import gzip
import inspect
import re
import runpy
import shutil
import subprocess
from dataclasses import fields
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from google.protobuf import descriptor_pb2

from ctdbpy.admin.commands import cluster, nodes
from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.databases import Record, put
from ctdbpy.admin.commands.definition import DEFINITIONS, Command, Role
from ctdbpy.admin.commands.states import NodeState
from ctdbpy.admin.commands.table import COMMANDS, is_change, method_name
from ctdbpy.admin.remote.messages import (
    PACKAGE,
    POOL,
    REQUEST_ID,
    answer_type,
    decode_answer,
    decode_arguments,
    encode_answer,
    encode_request,
    message_class,
    request_class,
)
from tests.tidy import tree

ALL = [
    (service, command, role) for service, commands in COMMANDS.items() for command, role in commands.items()
]
V1 = tree.ROOT / "ctdbpy" / "api" / "v1"


def names_of(message: type[Any]) -> set[str]:
    return {field.name for field in message.DESCRIPTOR.fields}


@pytest.mark.parametrize(
    ("service", "command", "role"), ALL, ids=lambda each: getattr(each, "__name__", None)
)
def test_a_method_has_the_arguments_the_answer_and_the_role_of_its_command(
    service: str, command: Command, role: Role
) -> None:
    arguments = set(list(inspect.signature(command).parameters)[1:])
    assert names_of(request_class(command)) == arguments | ({REQUEST_ID} if is_change(command) else set())
    method = POOL.FindServiceByName(f"{PACKAGE}.{service}").methods_by_name[method_name(command)]
    assert method.output_type.name == answer_type(command).__name__
    text = (V1 / f"{service.lower()}.proto").read_text()
    assert re.search(rf"// Role: {role.name.lower()}\.\n  rpc {method.name}\(", text)


def test_every_answer_has_the_fields_of_its_message() -> None:
    def check(kind: type[Answer]) -> None:
        assert names_of(message_class(kind.__name__)) == {field.name for field in fields(kind)}, kind

    kinds = {answer_type(command) for _service, command, _role in ALL}
    for kind in kinds:
        check(kind)


def test_an_answer_survives_its_way_as_a_message() -> None:
    node = NodeState(1, "10.0.0.1", "OK", True, False, name="beta", seconds=1.5, profile={"version": "1"})
    finding = cluster.Finding(
        "ERROR", "no_service", "text", node=0, because=("no_leader",), facts={"node": "0"}
    )
    status = cluster.ClusterStatus(
        cluster.Verdict("ERROR", "text", (finding,)), 1, "RUNNING", None, "NORMAL", 7, (0, 1), None, (node,)
    )
    found = message_class("ClusterStatus").FromString(encode_answer(status).SerializeToString())
    assert decode_answer(cluster.ClusterStatus, found) == status


def test_arguments_that_are_not_given_keep_their_defaults() -> None:
    assert decode_arguments(nodes.disable, encode_request(nodes.disable, {"node": 0})) == {"node": 0}
    assert decode_arguments(nodes.disable, encode_request(nodes.disable, {"wait": False})) == {"wait": False}
    records = (Record(b"key", b"value"), Record(b"other", b""))
    facts = {"database": "kept.tdb", "records": records}
    assert decode_arguments(put, encode_request(put, facts, "id")) == facts


@pytest.mark.skipif(shutil.which("protoc") is None, reason="protoc is not installed")
def test_the_generated_files_are_up_to_date(generator):
    stale = [name for name, text in generator.generate().items() if (tree.ROOT / name).read_text() != text]
    assert not stale, "run packaging/schema"


def test_the_released_api_is_a_subset_of_this_one():
    def wire_form(field):
        return field.name, field.number, field.type, field.type_name, field.label, field.proto3_optional

    def contents(file):
        for message in file.message_type:
            yield message.name
            for each in (message, *message.nested_type):
                yield from ((message.name, each.name, wire_form(field)) for field in each.field)
        for service in file.service:
            yield from ((service.name, str(method)) for method in service.method)

    digits = Path(__file__).with_name("released_schema.txt").read_text().partition("\n")[2]
    released = descriptor_pb2.FileDescriptorSet.FromString(gzip.decompress(bytes.fromhex(digits))).file
    assert len(released) == 13
    # These have gained presence, which keeps their encoding. test_guards.py calls them as old clients do.
    for message in (each for old in released for each in old.message_type):
        if message.name in ("AddressesMoveRequest", "FencesTestRequest", "NodesConfirmOffRequest"):
            next(field for field in message.field if field.name == "node").proto3_optional = True
    for old in released:
        new = descriptor_pb2.FileDescriptorProto.FromString(POOL.FindFileByName(old.name).serialized_pb)
        assert new.package == old.package
        assert not set(contents(old)) - set(contents(new)), old.name


@pytest.fixture(scope="module")
def generator():
    return SimpleNamespace(**runpy.run_path(str(tree.ROOT / "packaging/schema")))


def proto_of_ban(generator, locked_fields):
    protos = generator.Protos(generator.FieldLock(f"NodesBanRequest in nodes: {locked_fields}"))
    protos.add_command(nodes.ban, DEFINITIONS[nodes.ban])
    protos.check_complete()
    return protos.format("nodes", "Nodes")


def test_a_new_parameter_before_an_old_one_gets_a_new_number(generator):
    text = proto_of_ban(generator, "optional uint32 node = 1;")
    assert "int64 seconds = 2;\n  optional uint32 node = 1;\n  optional bool wait = 3;" in text


@pytest.mark.parametrize(
    ("locked_fields", "error"),
    [
        ("string seconds = 1;", "cannot change NodesBanRequest.seconds"),
        ("bool wait = 1;", "cannot change NodesBanRequest.wait"),
        ("string reason = 1;", "cannot remove NodesBanRequest.reason"),
        ("\nNodesEvictRequest in nodes:", "cannot remove NodesEvictRequest"),
    ],
)
def test_an_incompatible_change_is_refused(generator, locked_fields, error):
    with pytest.raises(SystemExit, match=error):
        proto_of_ban(generator, locked_fields)


@pytest.mark.programs("protoc", "protoc-gen-go")
def test_the_protos_generate_for_go(tmp_path):
    protos = [path.relative_to(tree.ROOT) for path in V1.glob("*.proto")]
    subprocess.run(["protoc", f"--go_out={tmp_path}", *protos], cwd=tree.ROOT, check=True)
    for path in protos:
        assert "package ctdbpyv1" in (tmp_path / path.with_suffix(".pb.go")).read_text()


def test_no_request_looks_like_compressed_data():
    """A number in field 15 begins with the same byte as deflate."""
    for _service, command, _role in ALL:
        field = request_class(command).DESCRIPTOR.fields_by_number.get(15)
        assert field is None or field.type in (field.TYPE_STRING, field.TYPE_BYTES, field.TYPE_MESSAGE)

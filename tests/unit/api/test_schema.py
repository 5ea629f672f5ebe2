# SPDX-License-Identifier: GPL-3.0-or-later
"""The API's messages, the answers of commands and the JSON of ctdbctl have the same fields."""

from __future__ import annotations

import inspect
import re
import shutil
import subprocess
from dataclasses import fields
from pathlib import Path
from typing import Any

import pytest
from google.protobuf import descriptor_pb2

from ctdbpy.admin.commands import cluster, nodes
from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.databases import Record, put
from ctdbpy.admin.commands.definition import Command, Role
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
    finding = cluster.Finding("ERROR", "no_service", "text", node=0)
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
def test_the_schema_in_the_package_is_that_of_the_proto_files(tmp_path: Path) -> None:
    """If this fails, run packaging/schema."""
    target = tmp_path / "set"
    files = [*sorted(V1.glob("*.proto")), *sorted((V1.parent / "standard").glob("*.proto"))]
    subprocess.run(
        ["protoc", f"-I{tree.ROOT}", f"--descriptor_set_out={target}", *files], check=True, timeout=60
    )
    for file in descriptor_pb2.FileDescriptorSet.FromString(target.read_bytes()).file:
        known = descriptor_pb2.FileDescriptorProto.FromString(POOL.FindFileByName(file.name).serialized_pb)
        assert known == file, file.name

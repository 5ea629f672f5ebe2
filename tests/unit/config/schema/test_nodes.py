# SPDX-License-Identifier: GPL-3.0-or-later
"""The nodes file, and which of its nodes this host is."""

from __future__ import annotations

import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from ctdbpy.config.schema.nodes import ConfiguredNode, load_nodes, node_port, nodes_file_warnings, parse_nodes
from ctdbpy.errors import ConfigError

THREE = (
    ConfiguredNode(0, "10.0.0.1"),
    ConfiguredNode(1, "0.0.0.0", deleted=True),
    ConfiguredNode(2, "10.0.0.3"),
)


def test_a_line_is_a_node_and_a_comment_is_a_deleted_one() -> None:
    assert parse_nodes("\n10.0.0.1\n\n#10.0.0.2\n 10.0.0.3\t\r\n\n", "nodes") == THREE


@pytest.mark.parametrize(
    ("line", "address"),
    [("2001:DB8::0:1", "2001:db8::1"), ("[::1]", "::1"), ("::ffff:192.0.2.1", "192.0.2.1")],
)
def test_addresses_are_converted_to_one_form(line: str, address: str) -> None:
    assert parse_nodes(line, "nodes") == (ConfiguredNode(0, address),)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "it names no node"),
        ("#a\n#b\n", "it names no node"),
        ("10.0.0.1\n10.0.0.1\n", "nodes:2: '10.0.0.1' is on line 1 already"),
        ("::1\n[0::1]\n", "nodes:2: '::1' is on line 1 already"),
        ("node1\n", "nodes:1: 'node1' is not valid: host names are not looked up"),
        ("10.0.0.1:4379\n", "set the port by service"),
        ("10.0.0.1 # first\n", "a comment cannot follow"),
        ("10.0.0.1 10.0.0.2\n", "only one address"),
        ("10.0.0.256\n", "not a numeric"),
        ("fe80::1%eth0\n", "zone"),
    ],
)
def test_a_wrong_file_is_refused_with_line_and_reason(text: str, why: str) -> None:
    with pytest.raises(ConfigError) as caught:
        parse_nodes(text, "nodes")
    assert why in str(caught.value)


def test_all_wrong_lines_are_reported_at_once() -> None:
    with pytest.raises(ConfigError, match=r"(?s)nodes:1: .*nodes:3: "):
        parse_nodes("a\n10.0.0.1\nb\n", "nodes")


def test_a_missing_file_is_refused_with_an_example_of_its_content(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="no such file; write it with the private address of every node"):
        load_nodes(tmp_path / "nodes")


def test_a_command_can_print_the_nodes(tmp_path: Path) -> None:
    script = tmp_path / "print-nodes"
    script.write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    script.chmod(0o755)
    assert load_nodes(f"!{script} 10.0.0.1 \t#x 10.0.0.3") == THREE


@pytest.mark.parametrize(
    ("body", "why"),
    [
        ("echo no >&2; exit 3", "exit status 3: no"),
        ("kill -9 $$", "signal 9"),
        ("printf '\\377'", "not UTF-8"),
        ("echo x", "'x' is not valid"),
    ],
)
def test_a_failed_command_is_reported_with_its_output(tmp_path: Path, body: str, why: str) -> None:
    script = tmp_path / "print-nodes"
    script.write_text(f"#!/bin/sh\n{body}\n")
    script.chmod(0o755)
    with pytest.raises(ConfigError) as caught:
        load_nodes(f"!{script}")
    assert why in str(caught.value)


@pytest.mark.parametrize(("source", "why"), [("!", "no command"), ("!/nosuch/command", "No such file")])
def test_a_missing_command_is_reported(source: str, why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        load_nodes(source)


def test_a_hanging_command_is_ended(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ctdbpy.config.schema.nodes.NODES_COMMAND_TIMEOUT_S", 0.05)
    with pytest.raises(ConfigError, match="timed out after"):
        load_nodes("!sleep 30")


def test_the_port_is_the_configured_one_or_that_of_the_service() -> None:
    assert node_port(4380) == 4380
    try:
        assert node_port(None) == socket.getservbyname("ctdb", "tcp")
    except OSError:
        assert node_port(None) == 4379


@pytest.mark.skipif(shutil.which("ctdb") is None, reason="Debian's package ctdb is not installed")
@pytest.mark.parametrize(
    "text",
    [
        "127.0.0.1\n127.0.0.2\n",
        "\n127.0.0.1\n\n#127.0.0.2\n 127.0.0.3\t\n\n",
        "127.0.0.1\r\n[::1]\r\n2001:DB8::0:1",
        "::ffff:192.0.2.1\n",
        "127.0.0.1:5000\n",
        "127.1\n",
        "127.0.0.1 # x\n",
        "fe80::1%lo\n",
    ],
)
def test_a_nodes_file_has_the_same_meaning_as_for_upstream(tmp_path: Path, text: str) -> None:
    (tmp_path / "nodes").write_text(text)
    listed = subprocess.run(
        ["ctdb", "listnodes", "-Y"],
        env={"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path), "PATH": "/usr/bin"},
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    try:
        nodes = load_nodes(tmp_path / "nodes")
    except ConfigError:
        assert listed.returncode != 0
        return
    assert listed.returncode == 0
    assert listed.stdout.splitlines() == [f"|{n.pnn}|{n.address}|" for n in nodes if not n.deleted]


@pytest.mark.parametrize("line", ["# private addresses", "#  nas1, nas2"])
def test_a_warning_says_that_a_comment_is_a_deleted_node(line: str) -> None:
    nodes = parse_nodes(f"{line}\n10.0.0.1\n", "nodes")
    assert [(node.pnn, node.deleted) for node in nodes] == [(0, True), (1, False)]
    (told,) = nodes_file_warnings(nodes, "nodes")
    assert told.startswith(f"nodes:1: '{line}' counts as deleted node 0")


@pytest.mark.parametrize("line", ["#10.0.0.9", "# 10.0.0.9", "#10.0.0.9 broken", "#gone", "#"])
def test_a_deleted_node_causes_no_warning(line: str) -> None:
    assert list(nodes_file_warnings(parse_nodes(f"{line}\n10.0.0.1\n", "nodes"), "nodes")) == []


def test_an_address_that_no_host_can_have_causes_a_warning() -> None:
    (told,) = nodes_file_warnings(parse_nodes("0.0.0.0\n10.0.0.2\n", "nodes"), "nodes")
    assert told.startswith("nodes:1: no host has the address '0.0.0.0'; write '#' before it")


def test_the_advice_about_a_comment_depends_on_its_place() -> None:
    above, last = nodes_file_warnings(
        parse_nodes("# first floor\n10.0.0.1\n# second floor\n", "nodes"), "nodes"
    )
    assert "later nodes get other numbers" in above
    assert "No node follows it: remove the line" in last
    with pytest.raises(ConfigError, match=r"remove it .* would count as a deleted node"):
        parse_nodes("10.0.0.1 # first floor\n", "nodes")

# SPDX-License-Identifier: GPL-3.0-or-later
"""If a firewall rule blocks nodes, that rule is named, and no other."""

from __future__ import annotations

import socket
from typing import Any

import pytest

from ctdbpy.diagnosis.checks.network import Packet, blocking_rules, diagnose_port
from ctdbpy.diagnosis.configuration.comparison import compare, skewed_clocks
from ctdbpy.wire.structures import ConfigurationReport

Expressions = list[dict[str, Any]]


def ruleset(
    *rules: Expressions,
    policy: str = "accept",
    chain: str = "input",
    table: str = "filter",
    family: str = "inet",
) -> Any:
    """Output of `nft -j list ruleset`: a chain for incoming packets, and a second one called `more`."""
    place = {"family": family, "table": table}
    listed: list[dict[str, Any]] = [
        {"metainfo": {"version": "1"}},
        {"table": {"family": family, "name": table}},
        {"chain": {**place, "name": chain, "hook": "input", "policy": policy}},
        {"chain": {**place, "name": "more"}},
        {"rule": {**place, "chain": "more", "handle": 99, "expr": [port(4379), {"drop": None}]}},
    ]
    for handle, expressions in enumerate(rules, start=5):
        listed.append({"rule": {**place, "chain": chain, "handle": handle, "expr": expressions}})
    return listed


def match(left: dict[str, Any], right: Any, op: str = "==") -> dict[str, Any]:
    return {"match": {"op": op, "left": left, "right": right}}


def port(right: Any, protocol: str = "tcp", op: str = "==") -> dict[str, Any]:
    return match({"payload": {"protocol": protocol, "field": "dport"}}, right, op)


LO = match({"meta": {"key": "iif"}}, "lo")
PUBLIC, PRIVATE = (match({"meta": {"key": "iifname"}}, name) for name in ("pub0", "priv*"))
OLD = match({"ct": {"key": "state"}}, ["established", "related"], "in")
NEW = match({"ct": {"key": "state"}}, "new", "in")
SOURCE = match({"payload": {"protocol": "ip", "field": "saddr"}}, {"prefix": {"addr": "10.0.0.0", "len": 8}})
TCP = match({"meta": {"key": "l4proto"}}, "tcp")
DROP, ACCEPT, REJECT = {"drop": None}, {"accept": None}, {"reject": {"type": "tcp reset"}}
COUNTER = {"counter": {"packets": 0, "bytes": 0}}


@pytest.mark.parametrize(
    "rules",
    [
        [],
        [[LO, DROP], [OLD, ACCEPT], [port(22), DROP]],
        [[port({"set": [22, 4379]}), ACCEPT], [DROP]],
        [[port({"range": [4000, 5000]}), ACCEPT], [DROP]],
        [[port("@open"), ACCEPT], [DROP]],
        [[SOURCE, ACCEPT], [DROP]],
        [[SOURCE, port(4379), DROP]],
        [[port(4379, "udp"), DROP]],
        [[PUBLIC, port(4379), DROP]],
        [[port(4379, op="!="), DROP]],
        [[TCP, {"return": None}], [DROP]],
        [[{"xt": {"type": "match", "name": "conntrack"}}, COUNTER, DROP]],  # iptables: --ctstate INVALID
        [[{"xt": None}, COUNTER, DROP]],
        [[TCP, NEW, {"limit": {"rate": 500, "per": "second", "inv": True}}, DROP]],
    ],
)
def test_a_firewall_that_accepts_nodes_is_not_reported(rules: list[Expressions]) -> None:
    assert list(blocking_rules(ruleset(*rules), Packet("tcp", 4379, "priv0"))) == []


@pytest.mark.parametrize(
    ("rules", "named"),
    [
        ([[port(22), ACCEPT], [port(4379), COUNTER, DROP]], "handle 6 of chain 'inet filter input' drops it"),
        ([[PRIVATE, port(4379), DROP]], "handle 5 of chain 'inet filter input' drops it"),
        ([[port(4379), {"xt": {"type": "match", "name": "comment"}}, DROP]], "handle 5 "),
        ([[TCP, NEW, REJECT]], "handle 5 of chain 'inet filter input' rejects it"),
        ([[port({"set": [1, {"range": [4000, 5000]}]}, "th"), DROP]], "handle 5 "),
        ([[OLD, ACCEPT], [{"jump": {"target": "more"}}]], "handle 99 of chain 'inet filter more' drops it"),
        ([[OLD, ACCEPT], [port(22, op="!="), {"goto": {"target": "more"}}]], "handle 99 "),
        ([[match({"ct": {"key": "status"}}, "dnat", "in"), ACCEPT], [REJECT]], "handle 6 "),
        ([[match({"payload": {"protocol": "icmpv6", "field": "type"}}, 136), ACCEPT], [REJECT]], "handle 6 "),
    ],
)
def test_the_blocking_rule_is_named_with_a_repair(rules: list[Expressions], named: str) -> None:
    (said,) = blocking_rules(ruleset(*rules), Packet("tcp", 4379, "priv0"))
    assert said.startswith(f"the rule with {named}")
    assert "; open it with 'nft insert rule inet filter input tcp dport 4379 accept'; that admits" in said


def address(right: Any, field: str = "saddr", protocol: str = "ip", op: str = "==") -> dict[str, Any]:
    return match({"payload": {"protocol": protocol, "field": field}}, right, op)


@pytest.mark.parametrize(
    ("condition", "matches"),
    [
        (SOURCE, True),
        (address({"prefix": {"addr": "10.0.0.8", "len": 29}}), False),
        (address("10.0.0.2"), True),
        (address("10.0.0.2", op="!="), False),
        (address("10.0.0.1", "daddr"), True),
        (address("10.0.0.2", "daddr"), False),
        (address({"set": ["10.0.0.9", {"range": ["10.0.0.2", "10.0.0.4"]}]}), True),
        (address({"range": ["10.0.0.3", "10.0.0.20"]}), False),
        (address("fd00::2", protocol="ip6", op="!="), False),
    ],
)
def test_a_rule_with_addresses_counts_for_the_nodes_that_it_matches(condition, matches):
    packet = Packet("tcp", 4379, source="10.0.0.2", destination="10.0.0.1")
    assert bool(list(blocking_rules(ruleset([condition, DROP]), packet))) == matches
    assert bool(list(blocking_rules(ruleset([condition, ACCEPT], [DROP]), packet))) != matches


@pytest.mark.parametrize(("source", "is_blocked"), [("10.0.0.2", False), ("fd00::2", True)])
def test_a_table_for_ipv6_blocks_only_nodes_with_ipv6(source, is_blocked):
    listed = ruleset(policy="drop", family="ip6")
    assert bool(list(blocking_rules(listed, Packet("tcp", 4379, source=source)))) == is_blocked


def test_a_rule_that_drops_replies_is_named_unless_established_connections_pass() -> None:
    rule = [match({"payload": {"protocol": "tcp", "field": "sport"}}, {"range": [4000, 4999]}), DROP]
    reply = Packet("tcp", 4379, "priv0", is_reply=True)
    (said,) = blocking_rules(ruleset(rule), reply)
    assert "'nft insert rule inet filter input tcp sport 4379 ct state established accept'" in said
    assert list(blocking_rules(ruleset([port(4379), ACCEPT], rule), reply)), "an open port admits no reply"
    assert not list(blocking_rules(ruleset([OLD, ACCEPT], rule, policy="drop"), reply))
    assert not list(blocking_rules(ruleset([port(4379), DROP], [NEW, DROP]), reply))


@pytest.mark.parametrize(
    ("changed", "command"),
    [
        ({"table": "firewalld"}, "firewall-cmd --permanent --add-port=4379/tcp"),
        ({"chain": "ufw-before-input"}, "ufw allow 4379"),
        ({}, "nft insert rule inet filter input tcp dport 4379 accept"),
    ],
)
def test_a_policy_that_drops_packets_is_named_with_its_manager(changed: dict[str, str], command: str) -> None:
    (said,) = blocking_rules(ruleset([OLD, ACCEPT], policy="drop", **changed), Packet("tcp", 4379, "priv0"))
    assert said.startswith("the policy of chain 'inet ")
    assert command in said


def test_a_port_without_a_listener_and_an_open_one_are_distinguished() -> None:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        number = listener.getsockname()[1]
        assert "is refused: no daemon runs there" in diagnose_port("127.0.0.1", "127.0.0.1", number)
        listener.listen()
        assert "can be reached from here" in diagnose_port("127.0.0.1", "127.0.0.1", number)
    assert "cannot be reached" in diagnose_port("192.0.2.1", "127.0.0.1", number)


def test_a_clock_counts_as_wrong_only_if_the_difference_exceeds_the_answers_delay() -> None:
    clocks = (9_000_000, 7_900_000, 13_100_000)
    reports = {pnn: ConfigurationReport(wall_us) for pnn, wall_us in enumerate(clocks)}
    said = [str(each) for each in skewed_clocks(reports, 9_000_000, 12_000_000)]
    assert said == [
        "node 1: its clock is 1.1 s behind this node's; run NTP on all nodes",
        "node 2: its clock is 1.1 s ahead of this node's; run NTP on all nodes",
    ]


def test_a_setting_that_an_older_release_lacks_is_no_difference() -> None:
    running = {
        0: "[cluster] disk heartbeat threshold = 31\ntunable Newer = 1\nnode 2 = 10.0.0.3\n",
        1: "",
    }
    reports = {pnn: ConfigurationReport(0, running=text) for pnn, text in running.items()}
    (finding,) = compare(reports, is_file=True)
    assert "a different node 2: '10.0.0.3' on node 0, 'none' on node 1" in finding.text


def test_addresses_that_nodes_see_differently_are_reported() -> None:
    running = {
        0: "node 0 = 10.0.0.1\naddress 192.0.2.1 = /24 on a\naddress 192.0.2.2 = /24 on a\n",
        1: "node 0 = 10.0.0.1\naddress 192.0.2.1 = /25 on a\naddress 10.0.0.1 = /8 on a\n",
    }
    reports = {pnn: ConfigurationReport(0, running=text) for pnn, text in running.items()}
    assert [(each.level.name.lower(), str(each)) for each in compare(reports, is_file=True)] == [
        ("error", "public address 192.0.2.1 has different prefix lengths: '/24' on node 0, '/25' on node 1"),
        ("error", "public address 10.0.0.1 is the private address of node 0"),
        ("warning", "only one node may host 192.0.2.2, 10.0.0.1: no other node can take over when it fails"),
    ]

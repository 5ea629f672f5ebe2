# SPDX-License-Identifier: GPL-3.0-or-later
"""The page of `ctdbctl top` shows rates between two samples, and marks unknown values."""

from __future__ import annotations

import copy
import re
from typing import Any

from ctdbpy.cli.ctdbctl.top.screen import render

COUNTERS = {
    "total_calls": 1000,
    "node_packets_recv": 500,
    "client_packets_recv": 800,
    "num_recoveries": 2,
    "migrations": 40,
    "clients": 30,
    "smb_clients": 7,
    "pending_calls": 1,
    "waiting_locks": 0,
    "call_seconds_max": 0.25,
}


def node(pnn: int, **changes: Any) -> dict[str, Any]:
    return {
        "pnn": pnn,
        "address": f"192.0.2.{pnn + 1}",
        "state": "OK",
        "this_node": pnn == 0,
        "seconds": 75.0,
        "reason": "no event script says otherwise",
        "counters": dict(COUNTERS),
        "addresses": ["198.51.100.1"],
    } | changes


def look(**changes: Any) -> dict[str, Any]:
    return {
        "leader": 1,
        "recovery_mode": "NORMAL",
        "nodes": [node(0), node(1)],
        "monotonic_s": 100.0,
        "wall_s": 0.0,
        "hot_records": [{"database": "locking.tdb", "key": "00ff", "hops": 33, "path": None, "rsn": 5}],
        "scripts": [{"script": "50.samba", "result": 0, "seconds": 0.2}],
        "events": [{"wall_s": 0.0, "pnn": 1, "kind": "flags", "state": "OK", "text": "it is well"}],
    } | changes


def cells(text: str, first: str) -> list[str]:
    (line,) = [line for line in text.splitlines() if line.startswith(first)]
    return re.split(r" {2,}", line)


def test_rates_are_calculated_from_two_samples() -> None:
    before, now = look(), look(monotonic_s=102.0)
    now["nodes"][0]["counters"] |= {"total_calls": 1500, "migrations": 60, "node_packets_recv": 504}
    now["hot_records"][0]["rsn"] = 9
    text = render([before, now], 200)
    assert "node 1 leads, normal, 2 of 2 nodes are healthy" in text.splitlines()[0]
    assert cells(text, "0*")[4:] == ["1", "7", "250", "10", "█", "2", "1", "0", "2"]
    assert "locking.tdb" in text and "00ff" in text and "50.samba" in text and "flags: OK: it is well" in text


def test_unknown_rates_are_not_shown_as_numbers() -> None:
    before, now = look(), look(leader=None, hot_records=[], monotonic_s=102.0)
    now["nodes"][1] |= {"state": "DISCONNECTED", "counters": None, "addresses": []}
    now["nodes"][0]["counters"]["total_calls"] = 3  # This node's daemon was restarted.
    text = render([before, now], 200)
    assert "no node leads, normal, 1 of 2 nodes are healthy" in text
    assert cells(text, "0*")[6] == "-"
    assert cells(text, "1 ")[4:] == ["0", "-", "-", "-", "▁", "-", "-", "-", "-"]
    assert "no records are hot" in text
    assert "-" in cells(render([look()], 200), "0*")[6]


def test_a_hot_record_is_shown_by_its_file_and_only_while_it_migrates() -> None:
    def hot(rsn: int, path: str | None = None) -> dict[str, Any]:
        key = (bytes(8) + b"\x2a" + bytes(15)).hex()
        return look(
            hot_records=[{"database": "locking.tdb", "key": key, "hops": 9, "path": path, "rsn": rsn}]
        )

    assert "inode 42\n" in render([hot(1), hot(2)], 80)
    assert "/deep/plan.xlsx\n" in render([hot(1, "/deep" * 40 + "/plan.xlsx"), hot(2)], 80)
    assert "no records are hot" in render([hot(1), hot(2), hot(2)], 80)


def test_every_line_fits() -> None:
    now = copy.deepcopy(look())
    now["events"][0]["text"] = "x" * 500
    now["hot_records"][0]["key"] = "ab" * 300
    for width in (60, 80, 130):
        assert all(len(line) <= width for line in render([look(), now], width).splitlines())


def test_states_are_coloured_if_colours_are_wanted() -> None:
    now = look()
    now["scripts"][0]["result"] = 3
    assert "\x1b[" not in render([now], 100)
    coloured = render([now], 100, colour=True)
    assert "\x1b[32mOK\x1b[0m" in coloured and "\x1b[31mfailed (3)\x1b[0m" in coloured


def test_an_address_that_no_node_serves_is_shown_first_in_red() -> None:
    text = render([look(unserved_addresses=["198.51.100.9"])], 100, colour=True)
    lines = text.splitlines()
    assert lines[2] == "\x1b[31m\x1b[1m198.51.100.9  no node!\x1b[0m"
    assert lines[3] == "node 0 serves 198.51.100.1"


def test_bars_show_the_recent_rates_of_calls_and_migrations() -> None:
    looks = [look(monotonic_s=100.0 + number) for number in range(4)]
    for each, calls in zip(looks, (0, 70, 80, 80), strict=True):
        each["nodes"][0]["counters"]["total_calls"] = calls
    assert cells(render(looks, 200), "0*")[8] == "█▂▁"


def test_the_output_of_a_failed_script_is_shown() -> None:
    script = {"script": "60.mine", "result": 1, "seconds": 0.1, "output": "the frobnicator\nis down\n"}
    assert cells(render([look(scripts=[script])], 100), "60.mine") == [
        "60.mine",
        "failed (1)",
        "0.1",
        "the frobnicator is down",
    ]


def test_a_single_node_can_be_shown() -> None:
    text = render([look()], 100, only=1)
    assert "\n1 " in text and "\n0*" not in text


def test_nodes_have_their_names() -> None:
    now = look(nodes=[node(0, name="alpha"), node(1, name="beta")])
    text = render([now], 200)
    assert "node 1 (beta) leads" in text and cells(text, "0*")[1] == "alpha"

# SPDX-License-Identifier: GPL-3.0-or-later
"""Conditions between releases: in packets, and in the output of event scripts."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.conditions import codes, encoding
from ctdbpy.conditions.condition import Code, Level
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.extensions import NodeEvent, NodeEvents, Reason, ReasonReport, Reasons
from ctdbpy.wire.script_reports import format_data, parse_output

FULL = replace(codes.FILE_SYSTEM_FULL(what="the share directory", path="/é", more=""), origin="50.samba")
CODED = Reason(1, 2, 2, 0, "trouble", "text", codes.ENDED(because=FULL))
PLAIN = replace(CODED, condition=None)


def structures(reason: Reason) -> list:
    both = Reasons((PLAIN, reason))
    return [
        both,
        ReasonReport(both, Reasons((reason,))),
        NodeEvents(3, (NodeEvent(4, reason), NodeEvent(5, PLAIN))),
    ]


@pytest.mark.parametrize(("new", "old"), list(zip(structures(CODED), structures(PLAIN), strict=True)))
def test_conditions_follow_the_bytes_that_older_releases_read(new, old) -> None:
    assert new.pack().startswith(old.pack())
    assert type(new).unpack(new.pack()) == new
    assert type(old).unpack(old.pack() + bytes(7)) == old


def test_the_age_of_a_recovery_is_sent_without_any_reason() -> None:
    assert ReasonReport.unpack(ReasonReport(recovering_ms=5).pack()).recovering_ms == 5
    assert ReasonReport.unpack(ReasonReport(silent_ms=7).pack()) == ReasonReport(silent_ms=7)


def test_a_code_of_a_later_release_keeps_its_level_and_its_words() -> None:
    later = Code("later", Level.ERROR, "the {thing} is {{broken}}")(thing="arbiter")
    read = encoding.decode(encoding.encode(codes.NODE_UNHEALTHY(node=1, because=later)))
    assert read.text == "node 1 is unhealthy: the arbiter is {broken}"
    assert (read.root.code.name, read.root.level, read.repair_code) == (
        "later",
        Level.ERROR,
        "node_unhealthy",
    )


@pytest.mark.parametrize("text", ["", "[]", "{}", "3", '"abc"', "[3]", '[{"code": 1}]', "[" * 9999])
def test_what_is_no_condition_is_refused(text: str) -> None:
    with pytest.raises(ProtocolError):
        encoding.decode(text)


def test_a_reason_whose_condition_is_damaged_keeps_its_text() -> None:
    assert Reasons.unpack(Reasons((CODED,)).pack().replace(b'"code"', b'"oops"')).entries == (PLAIN,)


def test_facts_from_other_processes_are_one_printable_line() -> None:
    assert encoding.decode(encoding.encode(codes.NOTE(text="a\n\x1b[2J\udc80"))).text == "a??[2J?"


def test_lines_of_data_describe_the_next_line_and_leave_the_output() -> None:
    wait = codes.SERVER_HANGS(server="smbd")
    text = (
        f"hello\n{format_data(FULL)}\nTROUBLE: any words\nTROUBLE: foreign\n{format_data(wait)}\nmore words\n"
    )
    output = parse_output(text.encode())
    assert output.text == b"hello\nTROUBLE: any words\nTROUBLE: foreign\nmore words\n"
    assert (output.reports, output.last) == ((FULL, codes.SCRIPT_WARNING(text="foreign")), wait)
    assert parse_output(f"{text}a later line\n".encode()).last is None


def test_a_foreign_report_has_a_general_code_whatever_its_words() -> None:
    lines = b"CONDITION: good\nTROUBLE: clients cannot work: port 4379 is blocked; repair: call  Bob\r\n"
    output = parse_output(lines)
    (report,) = output.reports
    assert (report.code, report.level, report.repair) == (codes.SCRIPT_ERROR, Level.ERROR, "call Bob")
    assert output.text == lines

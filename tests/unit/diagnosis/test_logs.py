# SPDX-License-Identifier: GPL-3.0-or-later
"""Excerpts of logs: their formats, their limits, and that they show no secret."""

from __future__ import annotations

import json
import logging
import os
import re
import time

import pytest

from ctdbpy.admin.commands import shares
from ctdbpy.admin.commands.definition import DEFINITIONS, loggable, parameters_of
from ctdbpy.admin.commands.table import ROLES
from ctdbpy.api.grpc.methods import _format_arguments
from ctdbpy.diagnosis.logs import excerpt, reader
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.host.logging.lines import JsonFormatter, LineFormatter, printable_record
from ctdbpy.nas import receiver_urls
from ctdbpy.runtime.node import Node
from ctdbpy.wire.extensions import ACTION_BYTES_MAX


class Host:
    """A node's files, and a log that is written as the daemon writes it."""

    def __init__(self, base):
        self.base, self.path = base, base / "log"
        self.environ = {"CTDB_TEST_MODE": "1", "CTDB_BASE": str(base), "CTDB_LOGGING": f"file:{self.path}"}
        self.formatter = LineFormatter("ctdbpyd")

    @property
    def node(self):
        return Node.from_environment(self.environ)

    def log(self, *texts, level=logging.WARNING, error=None):
        with self.path.open("a") as file:
            for text in texts:
                record = logging.makeLogRecord({"levelno": level, "exc_text": error})
                print(self.formatter.format(printable_record(record, text)), file=file)

    def read(self, source="daemon", lines=200, level="", text=""):
        return excerpt.read(self.node, source=source, lines=lines, level=level, text=text)

    def texts(self, **arguments):
        return [text for _time_s, _level, text in self.read(**arguments)["lines"]]


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


@pytest.mark.parametrize("formatter", [LineFormatter, JsonFormatter])
def test_both_formats_give_time_level_and_text_and_a_traceback_stays_with_its_line(host, formatter):
    host.formatter = formatter("ctdbpyd")
    host.log("<b>one</b>", level=logging.INFO)
    host.log("two", level=logging.ERROR, error="Traceback\nValueError")
    first, second = host.read()["lines"]
    assert first[1:] == ["INFO", "<b>one</b>"] and abs(first[0] - time.time()) < 60
    assert second[1] == "ERROR" and second[2].split() == ["two", "Traceback", "ValueError"]


def test_filters_apply_before_the_limit_and_reach_into_the_rotated_file(host):
    host.log("Disk full", "disk slow", level=logging.ERROR)
    host.path.rename(f"{host.path}.1")
    host.log("disk fine", *["other"] * 50, level=logging.INFO)
    assert host.texts(lines=2, text="DISK") == ["disk slow", "disk fine"]
    assert host.texts(level="WARNING") == ["Disk full", "disk slow"]
    assert host.texts(text=".*") == []


def test_damaged_and_foreign_lines_are_shown_as_they_are(host):
    host.path.write_bytes(b'\0\0\0plain \xff\n{"time": 1}\n' + b"{" * 5000)
    assert host.read()["lines"][:2] == [[None, "", "plain \ufffd"], [None, "", '{"time": 1}']]


def test_a_huge_log_gives_an_answer_that_an_action_can_carry(host):
    host.log(*["\N{PILE OF POO}" * 5000] * 500)
    found = host.read(lines=2000)
    assert len(json.dumps(found)) < ACTION_BYTES_MAX and "left out" in found["warning"]


def test_a_log_that_is_missing_or_no_file_is_an_error(host):
    with pytest.raises(ClientError, match="No such file"):
        host.read()
    os.mkfifo(host.path)
    with pytest.raises(ClientError, match="not a plain file"):
        host.read()


@pytest.mark.parametrize(
    "bad",
    [{"source": "../etc/shadow"}, {"lines": 0}, {"lines": 2001}, {"level": "LOUD"}, {"text": "x" * 201}],
)
def test_bad_arguments_are_refused(host, bad):
    with pytest.raises(InvalidArgument):
        host.read(**bad)


@pytest.mark.parametrize(
    "line",
    [
        "50.samba: + net ads join -U admin%hunter2",
        "10.mine: PASSWORD=hunter2 curl",
        "fence_ipmilan -a 192.0.2.1 -p hunter2",
        "curl: (22) https://hooks.example.com/services/hunter2 returned 404",
        "cannot use tgram://hunter2/chat",
        "cannot use mailtos://anna:hunter2@example.com",
        "> Authorization: Bearer hunter2",
    ],
)
def test_what_looks_like_a_secret_is_masked(host, line):
    host.log(line)
    (text,) = host.texts()
    assert "hunter2" not in text and "(masked)" in text


def test_the_secrets_of_the_node_are_masked_anywhere_and_no_search_finds_them(host):
    (host.base / "secrets").mkdir()
    (host.base / "secrets/backup.key").write_text("first horse\n")
    (host.base / "bmc").write_text("second-horse\n")
    (host.base / "cluster.yaml").write_text(
        "nodes:\n- number: 0\n  address: 127.0.0.1\n  fence:\n  - ipmi: 192.0.2.1\n    username: admin\n"
        f"    password file: {host.base}/bmc\n"
    )
    host.environ["MY_TOKEN"] = "third-horse"
    receiver_urls.URLS.write(host.node, {"chat": "jsons://anna:4horse@example.com/the%2Dfifth-horse"})
    host.log("a first horse, second-horse, third-horse, 4horse and the-fifth-horse at the end")
    assert host.texts() == ["a (masked), (masked), (masked), (masked) and (masked) at the end"]
    assert host.texts(text="third-h") == []


@pytest.mark.parametrize("rest", ["", " isn't", " x" * 200])
def test_the_further_options_of_a_share_are_masked_in_the_log_of_the_api(host, rest):
    arguments = {"share": "docs", "option": (f"root preexec = /usr/bin/unlock hunter2{rest}",)}
    host.log(_format_arguments(shares.set_, arguments), repr(loggable(shares.set_, arguments)))
    host.log("option=() remove_option=('oplocks',): begins")
    assert host.texts() == [
        "share='docs' option=(masked)",
        "{'share': 'docs', 'option': (masked)",
        "option=() remove_option=('oplocks',): begins",
    ]
    assert host.texts(text="hunter") == []


def test_a_broken_configuration_does_not_hide_the_log(host):
    (host.base / "cluster.yaml").write_text("nodes: [")
    host.log("node 1 (n1) has taken 192.0.2.1 from '/cluster/a b'")
    assert host.texts() == ["node 1 (n1) has taken 192.0.2.1 from '/cluster/a b'"]


def test_of_sambas_log_the_debug_levels_are_left_out(host, monkeypatch):
    monkeypatch.setitem(excerpt._SAMBA_LOGS, "samba", str(host.path))
    host.path.write_text(
        "[2027/01/08 10:00:00.123456,  0] ../../source3/server.c:1741(main)\n  smbd started.\n  Copyright\n"
        "[2027/01/08 10:00:01.123456, 10, pid=7] ../../lib/util/util.c:578(dump_data)\n  [0000] 31 D6 CF\n"
        "[0010] 31 D6 CF\n"
    )
    ((time_s, level, text),) = host.read("samba")["lines"]
    assert (time.localtime(time_s).tm_hour, level, text) == (10, "ERROR", "smbd started.\nCopyright")


def test_entries_of_the_journal_may_be_bytes_or_too_long():
    fields = {"__REALTIME_TIMESTAMP": "1500000", "PRIORITY": "4"}
    found = [reader._from_journal({**fields, "MESSAGE": each}) for each in ("ERROR: x", [97, 255], None)]
    assert [(each.time_s, each.level, each.text[:10]) for each in found] == [
        (1.5, "ERROR", "x"),
        (1.5, "WARNING", "a\ufffd"),
        (1.5, "WARNING", "(a message"),
    ]


def test_no_command_has_a_secret_that_the_audit_log_would_get():
    for function in ROLES:
        names = {each.name for each in parameters_of(function) if each.type is str}
        secret = {each for each in names if re.search(r"(password|passphrase|secret|token|url)$", each)}
        assert secret <= set(DEFINITIONS[function].secrets), function

# SPDX-License-Identifier: GPL-3.0-or-later
"""What other processes log reaches the daemon's log, with the daemon's help or without."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import socket
import subprocess
import sys
from contextlib import closing
from functools import partial

import pytest

from ctdbpy.daemon import log_socket
from ctdbpy.host.logging.logs import Logs
from ctdbpy.host.logging.syslog import SyslogHandler
from ctdbpy.host.process.pidfile import PidFile
from ctdbpy.host.unix_socket import BACKLOG, ListeningSocket
from ctdbpy.runtime import log

PRELUDE = """
import logging, os
from ctdbpy.runtime.log import NOTICE, start
start("agent")
log = logging.getLogger("ctdbpy.test")
"""


@pytest.fixture
def base(tmp_path_factory, monkeypatch):
    base = tmp_path_factory.mktemp("log")
    (base / "run").mkdir()
    monkeypatch.setenv("CTDB_TEST_MODE", "yes")
    monkeypatch.setenv("CTDB_BASE", str(base))
    monkeypatch.setenv("CTDB_LOGGING", f"file:{base}/log")
    monkeypatch.setenv("CTDB_DEBUGLEVEL", "NOTICE")
    return base


def run(code):
    done = subprocess.run(
        [sys.executable, "-c", PRELUDE + code], capture_output=True, timeout=60, check=False
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, b"", b"")


def texts(path):
    return [line.split("]: ", 1)[-1] for line in path.read_text().splitlines()]


def through_daemon(base, send, level=3):
    """The daemon's log, if `send` is called while the daemon's loop is busy."""

    async def serve(listening):
        with closing(await log_socket.serve(listening.socket)):
            send()
            reader, writer = await asyncio.open_unix_connection(listening.path)
            writer.write_eof()
            await reader.read()
            writer.close()

    with (
        closing(Logs.open(f"file:{base}/daemon", level)) as logs,
        closing(ListeningSocket.listen(base / "run/log.socket")) as listening,
    ):
        logs.set_node_names_source(lambda: {1: "beta"})
        asyncio.run(serve(listening))
    return texts(base / "daemon")


def test_the_daemon_logs_a_burst_in_order_by_its_own_level(base):
    code = "for n in range(200): log.info('step %d', n); log.debug('detail')"
    assert through_daemon(base, lambda: run(code), 5) == [f"INFO: agent: step {n}" for n in range(200)]
    assert not (base / "log").exists()


def test_text_of_users_stays_text_with_and_without_the_daemon(base):
    code = r"log.warning('%s', 'node 1 100%s\nERROR: \x1b \udcff', exc_info=ValueError('a\nb'))"
    expected = [r"WARNING: agent: node 1 100%s\nERROR: \x1b \xff", "  ValueError: a", "  b"]
    assert through_daemon(base, lambda: run(code)) == expected
    run(code)
    assert texts(base / "log") == expected


@pytest.mark.parametrize("data", [b"\xff", b"[" * 50_000, b'{"level": "high"}'], ids=len)
def test_the_daemon_reports_what_is_no_record(base, data):
    def send():
        with socket.socket(socket.AF_UNIX) as sender:
            sender.connect(str(base / "run/log.socket"))
            sender.sendall(data)

    (line,) = through_daemon(base, send)
    assert line.startswith("WARNING: cannot read a log record")


def test_a_daemon_that_hangs_blocks_no_process(base):
    with closing(ListeningSocket.listen(base / "run/log.socket")):
        run(f"for n in range({BACKLOG + 10}): log.error('step')\nlog.error('last')")
    assert texts(base / "log")[-1] == "ERROR: agent: last"


def test_lines_follow_a_rotation_and_a_new_name_after_descriptors_are_closed(base):
    run(
        f"log.info('hidden'); log.log(NOTICE, 'one'); os.rename('{base}/log', '{base}/log.1');"
        "os.closerange(3, 100); start('job'); log.error('two')"
    )
    assert texts(base / "log.1") == ["NOTICE: agent: one"]
    assert texts(base / "log") == ["ERROR: job: two"]


def test_a_log_of_json_stays_one(base):
    (base / "log").write_text("{}\n")
    run("log.error('one')")
    assert json.loads((base / "log").read_text().splitlines()[1])["text"] == "agent: one"


def test_lines_reach_the_stderr_of_the_process_that_holds_the_pid_file(base, monkeypatch, capfd):
    monkeypatch.setenv("CTDB_LOGGING", "file:")
    pidfile = PidFile.acquire(base / "run/ctdbd.pid")
    run("log.error('one')")
    pidfile.release()
    assert capfd.readouterr().err.endswith("ERROR: agent: one\n")


def test_lines_reach_syslog_with_their_severity(base, monkeypatch):
    monkeypatch.setenv("CTDB_LOGGING", "syslog")
    monkeypatch.setattr(log, "SyslogHandler", partial(SyslogHandler, dev_log=str(base / "syslog")))
    logger = logging.getLogger("ctdbpy")
    monkeypatch.setattr(logger, "handlers", [])
    level = logger.level
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as syslog:
        syslog.bind(str(base / "syslog"))
        log.start("agent")
        logger.warning("one")
        logger.setLevel(level)
        assert syslog.recv(100) == f"<28>ctdbpy[{os.getpid()}]: agent: one".encode()


def test_a_log_that_cannot_be_written_raises_and_prints_nothing(base):
    (base / "log").mkdir()
    run("log.error('one'); log.error('%d', 'no number')")

# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's log."""

from __future__ import annotations

import json
import logging
import os
import re
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

import pytest

from ctdbpy.errors import HostError
from ctdbpy.host.logging import logs as logs_module
from ctdbpy.host.logging.lines import NOTICE, python_level
from ctdbpy.host.logging.log_file import LogFile
from ctdbpy.host.logging.logs import Logs
from ctdbpy.host.logging.rate_limit import BURST
from ctdbpy.host.logging.syslog import LINE_BYTES_MAX, SyslogHandler

LOG = logging.getLogger("ctdbpy.daemon")

LINE = re.compile(
    r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}[+-]\d{4} "
    + re.escape(socket.gethostname())
    + r" ctdbpyd\[\d+\]: "
)


@contextmanager
def opened(location: str, level: int = 3, *, is_interactive: bool = False) -> Iterator[Logs]:
    logs = Logs.open(location, level, is_interactive=is_interactive)
    try:
        yield logs
    finally:
        logs.close()


def texts(path: Path) -> list[str]:
    return [LINE.sub("", line, count=1) for line in path.read_text().splitlines()]


def test_a_line_has_time_host_program_and_level(tmp_path: Path) -> None:
    with opened(f"file:{tmp_path}/log"):
        LOG.log(NOTICE, "node %d is up", 2)
    assert LINE.match((tmp_path / "log").read_text())
    assert texts(tmp_path / "log") == ["NOTICE: node 2 is up"]
    assert f"[{os.getpid()}]" in (tmp_path / "log").read_text()


@pytest.mark.parametrize(
    ("level", "names"),
    [
        (0, "ERROR"),
        (1, "ERROR WARNING"),
        (2, "ERROR WARNING"),
        (3, "ERROR WARNING NOTICE"),
        (4, "ERROR WARNING NOTICE"),
        (5, "ERROR WARNING NOTICE INFO"),
        (9, "ERROR WARNING NOTICE INFO"),
        (10, "ERROR WARNING NOTICE INFO DEBUG"),
    ],
)
def test_a_level_includes_all_more_important_ones(tmp_path: Path, level: int, names: str) -> None:
    with opened(f"file:{tmp_path}/log", level) as logs:
        assert logs.level == level
        for name in (logging.ERROR, logging.WARNING, NOTICE, logging.INFO, logging.DEBUG):
            LOG.log(name, "x")
    assert [text.partition(":")[0] for text in texts(tmp_path / "log")] == names.split()


def test_an_exception_is_logged_with_its_place(tmp_path: Path) -> None:
    with opened(f"file:{tmp_path}/log"):
        try:
            raise ZeroDivisionError("no node left")
        except ZeroDivisionError as error:
            LOG.critical("defect in %s", "takeover", exc_info=error)
    text = (tmp_path / "log").read_text()
    assert "CRITICAL: defect in takeover\n" in text
    assert "test_logs.py" in text
    assert text.endswith("ZeroDivisionError: no node left\n")


def test_no_text_adds_a_line_or_sends_control_characters_to_the_terminal(tmp_path: Path) -> None:
    with opened(f"file:{tmp_path}/log"):
        LOG.error("cannot attach %s", "a\n2026-12-18T00:00:00.000000+0000 host ctdbpyd[1]: ERROR: forged")
        LOG.error("cannot attach %s", "\x1b[2J\x9b1m\udcff\u202e")
        try:
            raise ValueError("first\n2026-12-18T00:00:00.000000+0000 host ctdbpyd[1]: ERROR: forged")
        except ValueError as error:
            LOG.error("defect", exc_info=error)
    lines = (tmp_path / "log").read_text().splitlines()
    assert len([line for line in lines if LINE.match(line)]) == 3
    assert all(line.startswith("  ") for line in lines[3:])
    assert all(line.isprintable() for line in lines)
    assert lines[0].endswith("ERROR: forged") and r"a\n2026" in lines[0]
    assert lines[1].endswith(r"cannot attach \x1b[2J\x9b1m\xff\u202e")


def test_too_many_similar_lines_are_dropped_and_counted(tmp_path: Path) -> None:
    with opened(f"file:{tmp_path}/log"):
        for number in range(3 * BURST):
            LOG.warning("message 0xf100 of node 1 dropped: %d bytes in '%s'", number, "x" * (number % 9))
            if number == 2 * BURST:
                LOG.warning("something else")
    said = texts(tmp_path / "log")
    assert said.count("WARNING: something else") == 1
    dropped = [line for line in said if "dropped" in line and "left out" not in line]
    assert BURST <= len(dropped) < 2 * BURST
    (left_out,) = [line for line in said if "left out" in line]
    assert int(left_out.split()[3]) == 3 * BURST - len(dropped)


def test_the_level_changes_at_run_time(tmp_path: Path) -> None:
    with opened(f"file:{tmp_path}/log", 3) as logs:
        LOG.info("unheard")
        logs.set_level(5)
        LOG.info("heard")
        assert logs.level == 5
        with pytest.raises(ValueError, match="11 is not from 0 to 10"):
            logs.set_level(11)
        assert logs.level == 5
    assert texts(tmp_path / "log") == ["INFO: heard"]


@pytest.mark.parametrize("level", [-1, 11])
def test_a_level_outside_the_range_is_refused(level: int) -> None:
    with pytest.raises(ValueError, match="is not from 0 to 10"):
        python_level(level)


def test_a_rotated_file_is_opened_again(tmp_path: Path) -> None:
    path = tmp_path / "log"
    with opened(f"file:{path}") as logs:
        LOG.warning("before")
        path.rename(tmp_path / "log.1")
        assert logs.reopen() == f"log file '{path}' opened again"
        LOG.warning("after")
    assert sorted(texts(tmp_path / "log.1") + texts(path)) == ["WARNING: after", "WARNING: before"]
    assert "WARNING: after" in texts(path)


def test_a_file_that_cannot_be_opened_again_stays_in_use(tmp_path: Path) -> None:
    (tmp_path / "d").mkdir()
    with opened(f"file:{tmp_path}/d/log") as logs:
        (tmp_path / "d").rename(tmp_path / "e")
        (tmp_path / "d").touch()
        logs.reopen()
        LOG.warning("after")
    warning, line = texts(tmp_path / "e" / "log")
    assert warning.endswith("still writing to the old file") and line == "WARNING: after"


def test_a_log_on_a_full_disk_can_be_rotated_and_closed(capfd: pytest.CaptureFixture[str]) -> None:
    with opened("file:/dev/full") as logs:
        LOG.warning("before")
        logs.reopen()
        LOG.warning("after")
    assert LINE.sub("", capfd.readouterr().err).splitlines() == [
        "cannot log to '/dev/full': No space left on device; lines go to standard error",
        "WARNING: before",
        "WARNING: after",
    ]


@pytest.mark.parametrize(
    ("target", "why"), [("/dev/full", "No space left on device"), ("no/log", "No such file or directory")]
)
def test_a_log_resumes_by_itself_and_says_what_it_lacks(tmp_path: Path, target: str, why: str) -> None:
    path = tmp_path / "log"
    path.symlink_to(target)
    file = LogFile(path)
    file.emit(record("one"))
    file.emit(record("two"))
    path.unlink()
    file.emit(record("three"))
    assert texts(path) == [f"2 log lines could not be written: {why}", "three"]
    path.unlink()
    tmp_path.rmdir()
    file.emit(record("four"))
    assert texts(path) == ["four"]
    file.close_file()


@pytest.mark.parametrize("location", ["file:", "file:/dev/full"])
@pytest.mark.parametrize("redirection", ["2>&-", "2>/dev/full", "2<>unread"])
def test_a_process_exits_cleanly_whatever_its_stderr_does(
    tmp_path: Path, location: str, redirection: str
) -> None:
    os.mkfifo(tmp_path / "unread")
    script = f"""if True:
        import logging
        from ctdbpy.host.logging import logs, streams
        streams.open_closed_streams()
        assert open("/dev/null").fileno() > 2
        logs.CLOSE_TIMEOUT_S = 0.1
        log = logs.Logs.open({location!r}, 3)
        logging.getLogger("ctdbpy").error("x" * 200_000)
        log.reopen()
        log.close()
    """
    shell = 'exec "$@" ' + redirection.replace("unread", f"{tmp_path}/unread")
    subprocess.run(["sh", "-c", shell, "sh", sys.executable, "-c", script], check=True, timeout=60)


def test_a_file_is_appended_to(tmp_path: Path) -> None:
    for text in ("first", "second"):
        with opened(f"file:{tmp_path}/log"):
            LOG.warning(text)
    assert texts(tmp_path / "log") == ["WARNING: first", "WARNING: second"]


@pytest.mark.parametrize("location", ["file:", "file:-", "file:/nosuch/log", "syslog:udp"])
def test_an_interactive_daemon_always_logs_to_stderr(
    location: str, capfd: pytest.CaptureFixture[str]
) -> None:
    with opened(location, is_interactive=True) as logs:
        LOG.error("to be seen")
        assert logs.reopen() == "there is no log file to reopen"
    assert LINE.sub("", capfd.readouterr().err) == "ERROR: to be seen\n"


def test_a_file_without_a_name_is_stderr(capfd: pytest.CaptureFixture[str]) -> None:
    with opened("file:"):
        LOG.error("to be seen")
    assert "ERROR: to be seen" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("location", "why"),
    [("/log", "write file:PATH"), ("syslog:tcp", "write")],
)
def test_a_location_that_is_not_valid_is_refused(location: str, why: str) -> None:
    with pytest.raises(HostError, match=f"cannot log to .*{why}"):
        Logs.open(location, 3)


def test_a_slow_log_drops_lines_instead_of_delaying_the_daemon_and_logs_that(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logs_module, "QUEUE_LINES_MAX", 10)
    fifo = tmp_path / "log"
    os.mkfifo(fifo)
    reader = os.open(fifo, os.O_RDONLY | os.O_NONBLOCK)
    os.set_blocking(reader, True)
    with opened(f"file:{fifo}") as logs:
        # No process reads, so the pipe fills and the writing thread hangs. The daemon's side must continue.
        for number in range(200):
            LOG.warning("%d %s", number, "x" * 4000)
        assert logs.lost > 0
        said_so = threading.Event()

        def drain() -> None:
            tail = b""
            while data := os.read(reader, 65536):
                tail = tail[-100:] + data
                if b" log lines were lost: the log is written too slowly" in tail:
                    said_so.set()

        draining = threading.Thread(target=drain, daemon=True)
        draining.start()
        for _ in range(1000):
            LOG.warning("room again")
            if said_so.wait(0.01):
                break
        assert said_so.is_set()
    draining.join(timeout=10)
    assert not draining.is_alive()
    os.close(reader)


def test_a_log_can_be_closed_while_its_queue_is_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logs_module, "QUEUE_LINES_MAX", 10)
    fifo = tmp_path / "log"
    os.mkfifo(fifo)
    reader = os.open(fifo, os.O_RDONLY | os.O_NONBLOCK)
    os.set_blocking(reader, True)
    logs = Logs.open(f"file:{fifo}", 3)
    # One line is more than the pipe holds, so the writing thread hangs in it as soon as a byte can be read.
    LOG.warning("%s", "x" * 200_000)
    first = os.read(reader, 1)
    for word in "abcdefghijk":
        LOG.warning("line %s", word * 3)
    assert logs.lost == 1
    with ThreadPoolExecutor() as pool, open(reader, "rb") as rest:
        closing = pool.submit(logs.close)
        assert not wait([closing], timeout=0.1).done, "it waits for the lines in the queue"
        written = first + rest.read()
        closing.result()
    assert written.endswith(b"line jjj\n")


@pytest.fixture
def receiver(tmp_path: Path) -> Iterator[socket.socket]:
    """A syslog daemon's Unix socket."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "log"))
        listener.settimeout(10)
        yield listener


def record(text: str, level: int = NOTICE) -> logging.LogRecord:
    return logging.makeLogRecord({"msg": text, "levelno": level})


@pytest.mark.parametrize("method", ["", "nonblocking"])
def test_syslog_gets_one_datagram_a_line_with_facility_and_severity(
    tmp_path: Path, receiver: socket.socket, method: str
) -> None:
    handler = SyslogHandler(method, "ctdbpyd", dev_log=str(tmp_path / "log"))
    assert handler.connect() is None
    severities = {logging.ERROR: 27, logging.WARNING: 28, NOTICE: 29, logging.INFO: 30, logging.DEBUG: 31}
    for level, priority in severities.items():
        handler.emit(record("text", level))
        assert receiver.recv(2000) == f"<{priority}>ctdbpyd[{os.getpid()}]: text".encode()
    handler.emit(record("x" * 5000))
    assert len(receiver.recv(8000)) == LINE_BYTES_MAX
    handler.close()


@pytest.mark.parametrize(
    ("method", "form"),
    [
        ("udp", r"<29>ctdbpyd\[\d+\]: text"),
        ("udp-rfc5424", r"<29>1 \d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}[+-]\d\d:\d\d \S+ ctdbpyd \d+ - - text"),
    ],
)
def test_syslog_by_udp_has_the_format_of_its_name(method: str, form: str) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as listener:
        listener.bind(("127.0.0.1", 0))
        listener.settimeout(10)
        handler = SyslogHandler(method, "ctdbpyd", udp_address=listener.getsockname())
        handler.emit(record("text"))
        assert re.fullmatch(form, listener.recv(2000).decode())
        handler.close()


def test_without_syslog_lines_go_to_stderr_and_syslog_is_tried_again(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    address = tmp_path / "log"
    handler = SyslogHandler("", "ctdbpyd", dev_log=str(address))
    note = handler.connect()
    assert note is not None and f"cannot log to syslog at '{address}': No such file" in note
    handler.emit(record("not lost"))
    assert capfd.readouterr().err == "not lost\n"
    for _restart in range(2):
        address.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
            listener.bind(str(address))
            listener.settimeout(10)
            handler.emit(record("heard"))
            assert listener.recv(2000).endswith(b": heard")
    handler.close()


def test_a_syslog_that_does_not_read_never_blocks_the_nonblocking_method(
    tmp_path: Path, receiver: socket.socket, capfd: pytest.CaptureFixture[str]
) -> None:
    handler = SyslogHandler("nonblocking", "ctdbpyd", dev_log=str(tmp_path / "log"))
    for number in range(2000):
        handler.emit(record(f"line {number}"))
    assert "line 1999\n" in capfd.readouterr().err
    handler.close()


def test_in_json_a_line_is_an_object_with_its_incident(tmp_path: Path) -> None:
    logs = Logs.open(f"file:{tmp_path}/log", 3, form="json")
    try:
        LOG.warning("before")
        incident = [0xDA93A290]
        logs.set_incident_source(lambda: incident[0])
        LOG.log(NOTICE, 'two lines,\nä and a "quote"')
        incident[0] = 17
        LOG.error("%s", "after")
    finally:
        logs.close()
    said = [json.loads(line) for line in (tmp_path / "log").read_text().splitlines()]
    assert [(each["level"], each["text"], each["incident"], each["generation"]) for each in said] == [
        ("WARNING", "before", None, None),
        ("NOTICE", 'two lines,\nä and a "quote"', "da93a290", 3667108496),
        ("ERROR", "after", "00000011", 17),
    ]
    assert {(each["program"], each["pid"], each["host"]) for each in said} == {
        ("ctdbpyd", os.getpid(), socket.gethostname())
    }
    assert all(datetime.fromisoformat(each["time"]).tzinfo is not None for each in said)

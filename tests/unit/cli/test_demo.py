# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl demo` as a user runs it: its verdict is true, and it leaves nothing behind."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.unit.daemon.conftest import is_alive, wait_until

pytestmark = pytest.mark.timeout(600)
LIMIT_S = 120
#: The installed package has neither the lab nor the simulator.
PROGRAM = """
import sys
sys.modules["ctdbpy.lab"] = sys.modules["ctdbpy.sim"] = None
from ctdbpy.cli.ctdbctl.program import main
sys.exit(main())
"""
DROP_A_COMMIT = """
from ctdbpy.client.connection import Connection
commit = Connection.commit
Connection.commit = lambda self, db, records: 0 if records[0].key == b"user15" else commit(self, db, records)
"""


@contextmanager
def demo(*options, prelude="", **environ):
    with subprocess.Popen(
        [sys.executable, "-c", prelude + PROGRAM, "demo", *options],
        env={**os.environ, **environ},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def directory_in(output):
    return Path(re.search(r"with their files in (.+)", output)[1])


def daemons_in(directory):
    return [int(path.read_text()) for path in directory.glob("n?/run/ctdbd.pid")]


def read_until(process, text):
    output = ""
    while text not in output:
        line = process.stdout.readline()
        assert line, output + process.stderr.read()
        output += line
    return output


def test_the_demo_passes_with_a_long_tmpdir_and_leaves_the_users_socket_alone(tmp_path):
    long_directory = tmp_path / ("x" * 100)
    long_directory.mkdir()
    with demo(TMPDIR=str(long_directory), CTDB_SOCKET=str(tmp_path / "socket")) as process:
        output, errors = process.communicate()
    assert (process.returncode, errors) == (0, ""), output
    assert re.search(r"ok +commits, after the killed node's return +17, 0 lost", output)
    assert "put none on an interface" in output
    assert not directory_in(output).exists()
    assert list(tmp_path.rglob("*")) == [long_directory]


@pytest.mark.ci
def test_a_dropped_commit_fails_the_demo():
    with demo("--json", prelude=DROP_A_COMMIT) as process:
        output, errors = process.communicate()
    assert process.returncode == 1, errors
    failed = [each["result"] for each in json.loads(output)["checks"] if not each["passed"]]
    assert failed == ["17, 1 lost", "17, 1 lost"]


@pytest.mark.release
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_a_demo_that_is_ended_early_leaves_nothing(number):
    with demo("--keep") as process:
        directory = directory_in(read_until(process, "all nodes are healthy"))
        daemons = daemons_in(directory)
        process.send_signal(number)
        assert "Traceback" not in process.communicate()[1]
    wait_until(lambda: not directory.exists(), "its files are gone", LIMIT_S)
    assert [is_alive(pid) for pid in daemons] == [False] * 3


@pytest.mark.release
def test_a_daemon_that_ends_fails_the_demo_with_its_log():
    with demo() as process:
        directory = directory_in(read_until(process, "all nodes are healthy"))
        os.kill(daemons_in(directory)[0], signal.SIGKILL)
        errors = process.communicate()[1]
    assert process.returncode == 1
    assert "the log of node 2 ends" in errors
    assert not directory.exists()


@pytest.mark.release
def test_the_commands_for_a_kept_cluster_work_after_another_demo_has_run_beside_it():
    with demo("--keep") as kept, demo() as other:
        other.communicate()
        output, errors = kept.communicate()
    assert kept.returncode == 0, errors
    *commands, ending = re.findall(r"(?m)^   (.+)", output.partition("still up")[2])
    try:
        answers = subprocess.check_output(["sh", "-ec", "\n".join(commands)], text=True)
    finally:
        subprocess.run(["sh", "-ec", ending], check=True)
        wait_until(lambda: not directory_in(output).exists(), "its files are gone", LIMIT_S)
    assert other.returncode == 0
    assert "a majority of nodes 0, 1, 2" in answers
    assert "user16" in answers

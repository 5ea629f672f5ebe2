# SPDX-License-Identifier: GPL-3.0-or-later
"""Workers on "nodes" that are all this host: they do what is asked, and leave nothing behind."""

from __future__ import annotations

import errno
import os
import shlex
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.admin.qualify import pool as crews
from ctdbpy.admin.qualify.context import Pace, QualifyOptions
from ctdbpy.admin.qualify.pool import NodeLost, StepFailed, StepTimeout, WorkerPool
from ctdbpy.admin.qualify.protocol import PROTOCOL_VERSION
from ctdbpy.admin.qualify.report import CheckOutcome, QualifyVerdict, Report
from ctdbpy.admin.qualify.run import PREFIX, run
from ctdbpy.errors import ClientError
from ctdbpy.system.ssh import Host

WORKER = [sys.executable, "-P", "-m", "ctdbpy.cli", "qualify", "--worker"]
PACE = Pace("test", seconds=0.1, agents_per_node=1, pause_s=0, rounds=3, files=5, timeout_s=10.0)


@pytest.fixture(autouse=True)
def place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A shared directory, and a place for reports."""
    monkeypatch.setenv("CTDB_TEST_MODE", "1")
    monkeypatch.setenv("CTDB_BASE", str(tmp_path / "base"))
    (tmp_path / "files").mkdir()
    return tmp_path / "files"


@pytest.fixture
def workers() -> Iterator[WorkerPool]:
    found = WorkerPool()
    assert found.start(dict.fromkeys((0, 1), Host("127.0.0.1"))) == {}
    yield found
    found.close()


def run_tests(workers: WorkerPool, place: Path, *only: str) -> Report:
    return run(workers, QualifyOptions(str(place), PACE, only), {}, lambda *_progress: None)


@pytest.mark.release
def test_a_local_file_system_passes_and_nothing_is_left(
    workers: WorkerPool, place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A process that waits for a CPU would count as a slow file system.
    monkeypatch.setattr("ctdbpy.admin.qualify.checks.locks._WAKEUP_MAX_S", PACE.timeout_s)
    monkeypatch.setattr("ctdbpy.admin.qualify.checks.data._DELAY_MAX_S", PACE.timeout_s)
    (place / f"{PREFIX}1000-abcd").mkdir()
    (place / "users.txt").write_text("kept")
    report = run_tests(workers, place, "places", "locks", "data", "names")
    assert {each.name: each.text for each in report.with_outcome(CheckOutcome.FAILED)} == {}
    assert report.verdict is QualifyVerdict.QUALIFIED
    # The run from long ago was cleaned up as well.
    assert [path.name for path in place.iterdir()] == ["users.txt"]


def test_errors_name_the_node_and_the_reason(workers: WorkerPool, place: Path) -> None:
    agent = workers.new_agent(workers.nodes[1])
    with pytest.raises(StepFailed, match=r"^node 1: 'read_open' failed: No such file or directory$") as found:
        agent.call("read_open", file=str(place / "nothing"), size=1)
    assert found.value.errno == errno.ENOENT
    with pytest.raises(StepFailed, match=r"this release cannot do 'fly'"):
        agent.call("fly")
    with pytest.raises(ClientError, match=r"^cannot test '.*/nothing': .*No such file"):
        run_tests(workers, place / "nothing")


@pytest.mark.release
def test_an_action_that_hangs_is_reported_and_killed(workers: WorkerPool, place: Path) -> None:
    (place / "file").write_text("x")
    first, second = (workers.new_agent(node) for node in workers.nodes)
    first.call("lock", file=str(place / "file"))
    with pytest.raises(StepTimeout, match=r"node 1: 'lock' has not finished after 0 s"):
        second.call("lock", file=str(place / "file"), limit_s=60, timeout_s=0.2)
    assert workers.kill_agents() == []
    assert workers.new_agent(workers.nodes[0]).call("try_lock", file=str(place / "file"))


@pytest.mark.release
def test_a_lost_node_ends_the_run_with_a_verdict_for_what_was_done(workers: WorkerPool, place: Path) -> None:
    def kill(title: str, *_progress: object) -> None:
        if title == "shared locks":
            os.kill(workers.nodes[1].session.process.pid, signal.SIGKILL)

    report = run(workers, QualifyOptions(str(place), PACE, ("places.same", "locks")), {}, kill)
    found = {each.name: each for each in report.results}
    assert found["locks.exclusive"].outcome is CheckOutcome.PASSED
    assert found["locks.shared"].outcome is found["locks.ranges"].outcome is CheckOutcome.NOT_TESTED
    assert "node 1 was lost during 'shared locks'" in found["locks.ranges"].text
    assert report.verdict is QualifyVerdict.NOT_TESTED
    assert [*place.iterdir()] == []


def test_ctrl_c_ends_the_run_with_a_verdict_for_what_was_done(workers: WorkerPool, place: Path) -> None:
    def interrupt(title: str, *_progress: object) -> None:
        if title == "shared locks":
            raise KeyboardInterrupt

    report = run(workers, QualifyOptions(str(place), PACE, ("places.same", "locks")), {}, interrupt)
    assert [each.outcome for each in report.results[:3]] == [
        CheckOutcome.PASSED,
        CheckOutcome.PASSED,
        CheckOutcome.NOT_TESTED,
    ]
    assert report.results[-1].text == "the run was interrupted"
    assert [*place.iterdir()] == []


def test_workers_clean_up_if_the_run_breaks_off(workers: WorkerPool, place: Path) -> None:
    left = place / f"{PREFIX}1-2"
    workers.register_cleanup(str(left))
    agent = workers.new_agent(workers.nodes[0])
    agent.call("make_directory", path=str(left))
    agent.call("make", file=str(left / "file"))
    for node in workers.nodes:
        node.session.close_input()
    for node in workers.nodes:
        assert node.session.process.wait(20) == 0
    assert [*place.iterdir()] == []


def _shell(line: str) -> Host:
    return Host("127.0.0.1", ["sh", "-c", line])


def test_nodes_without_a_worker_are_named_with_the_reason() -> None:
    worker = shlex.join(WORKER)
    workers = WorkerPool()
    failed = workers.start(
        {
            0: _shell(f"echo Welcome to this host; echo Have fun >&2; exec {worker}"),
            1: _shell("echo 'ssh: connect to host 192.0.2.1 port 22: No route to host' >&2; exit 255"),
            2: _shell('echo \'{"hello": 99, "release": "9.9", "host": "x"}\'; cat >/dev/null'),
        }
    )
    assert [node.pnn for node in workers.nodes] == [0]
    assert failed[1].startswith("ssh: connect to host 192.0.2.1 port 22: No route to host; is the host on")
    assert "its release 9.9 of ctdbctl has other tests" in failed[2]
    workers.close()
    with pytest.raises(ClientError, match=r"cannot test: node 1: gone"):
        run(WorkerPool(), QualifyOptions("/"), {1: "gone"}, lambda *_progress: None)


def test_a_silent_node_counts_as_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    workers = WorkerPool()
    hello = f'{{"hello": {PROTOCOL_VERSION}, "release": "1", "host": "x"}}'
    assert workers.start({0: _shell(f"echo '{hello}'; exec sleep 20")}) == {}
    monkeypatch.setattr(crews, "HEARTBEAT_TIMEOUT_S", 0.3)
    with pytest.raises(NodeLost, match=r"node 0 is lost: it has been silent for"):
        workers.new_agent(workers.nodes[0]).call("clock")
    workers.close()

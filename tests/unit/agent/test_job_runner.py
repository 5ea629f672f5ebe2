# SPDX-License-Identifier: GPL-3.0-or-later
"""Jobs that hang, fail or wait for another process, with real processes."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import time
from dataclasses import replace

import pytest

from ctdbpy.agent.job_runner import JobRunner
from ctdbpy.conditions import codes
from ctdbpy.runtime import checks, jobs
from ctdbpy.runtime.agent_files import AgentFiles
from ctdbpy.runtime.declarations import Job, Outcome
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import identify
from ctdbpy.waiting import readable

# pytest has threads, but the jobs take none of their locks.

JOB = Job("test", lambda: report_option, timeout_s=60, retry_s=600)


@pytest.fixture
def node(tmp_path_factory):
    """A node whose agent is this process."""
    directory = tmp_path_factory.mktemp("a")
    files = AgentFiles(directory / "socket")
    files.create()
    environ = {"CTDB_SOCKET": str(files.daemon_socket), "CTDB_LOGGING": f"file:{directory}/log"}
    with socket.socket(socket.AF_UNIX) as daemon, checks.locked(files.pid):
        daemon.bind(str(files.daemon_socket))
        yield Node(directory, directory, environ, is_health_check=True)


def run_until_idle(node, function, job=JOB, daemon="1 1"):
    runner = JobRunner(
        AgentFiles.of(node), [replace(job, function=lambda: function)], daemon, on_report=lambda: None
    )
    runner.poll(())
    while runner.pidfds:
        runner.poll(readable(runner.pidfds, runner.deadline_s - time.monotonic()))


def reported(node):
    check = replace(node, conditions=[])
    jobs.follow(check, JOB)
    return [each.fact("error") for each in check.conditions]


def report_option(node):
    return Outcome([codes.CHECK_FAILED(error=node.option("CTDB_WORD", "ran"))])


@pytest.mark.parametrize(
    ("function", "error"),
    [
        (lambda _node: os.stat("/no/such"), "[Errno 2] No such file or directory: '/no/such'"),
        (lambda _node: {}["bug"], "KeyError('bug')"),
        (lambda _node: os._exit(1), "its process has ended without a result"),
    ],
)
def test_the_health_check_shows_why_a_job_has_failed(node, function, error):
    jobs.trigger(node, JOB)
    run_until_idle(node, function)
    assert reported(node) == [error]


def test_a_hung_job_is_killed(node):
    jobs.trigger(node, JOB)
    run_until_idle(node, lambda _node: signal.pause(), replace(JOB, timeout_s=0.1))
    assert reported(node) == ["it did not finish within 0.1 s"]


def test_a_result_lasts_as_long_as_the_daemon(node):
    jobs.follow(replace(node, environ={**node.environ, "CTDB_WORD": "first"}), JOB)
    for daemon, word in [("1 1", "first"), ("1 1", "first"), ("2 2", "ran")]:
        run_until_idle(node, report_option, daemon=daemon)
        assert reported(node) == [word]


def test_a_server_that_has_exited_while_there_was_no_agent_triggers_its_job(node):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as server:
        jobs.trigger_at_exit(node, JOB, process=identify(server.pid))
    run_until_idle(node, report_option)
    assert reported(node) == ["ran"]


def test_the_status_names_an_agent_that_stays_away(node):
    files = AgentFiles.of(node)
    files.unanswered.touch()
    os.utime(files.unanswered, (0, 0))
    jobs.check_agent(node)
    assert node.conditions == [codes.AGENT_DOWN()]

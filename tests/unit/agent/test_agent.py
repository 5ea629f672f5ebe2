# SPDX-License-Identifier: GPL-3.0-or-later
"""The real agent behind the real scripts. Of a daemon it needs only the socket."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import psutil
import pytest

from ctdbpy.host.process.agent_calls import through_agent, working_groups
from ctdbpy.lab import wait_until
from ctdbpy.runtime import checks
from ctdbpy.runtime.agent_files import AgentFiles
from tests.unit.runtime.stand import LIMIT_S, ROOT, Ended, Stand

ACTIVE = "echo prio=1 status=active"
DEVICES = {"CTDB_MONITOR_MPDEVICES": "disk"}


def wait(claim):
    return wait_until("the claim holds", claim, timeout_s=LIMIT_S, pause_s=0.02)


def is_gone(pid):
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    return True


class Node(Stand):
    """Its health check is 20.multipathd, with a stub that notes who runs it."""

    def __init__(self, directory):
        super().__init__(directory)
        self.files = AgentFiles(directory / "ctdbd.socket")
        self.daemon = socket.socket(socket.AF_UNIX)
        self.daemon.bind(str(self.files.daemon_socket))
        self.daemon.listen()
        self.gate = directory / "gate"
        self.wait_for_gate = f"timeout --foreground 60 sh -c 'until [ -e {self.gate} ]; do sleep 0.02; done'"
        self._runs = directory / "runs"
        self.set_check(ACTIVE)

    @property
    def agent(self):
        return int(self.files.pid.read_text())

    @property
    def runs(self):
        """For each run of the stub: its pid, its parent, and whether that is a worker of the agent."""
        rows = map(str.split, self._runs.read_text().splitlines())
        return [(int(pid), int(parent), name == "ctdbpy-service") for pid, parent, name in rows]

    def set_check(self, body):
        self._runs.write_text("")
        self.gate.unlink(missing_ok=True)
        self.program("multipath", f"echo $$ $PPID $(cat /proc/$PPID/comm) >>{self._runs}\n{body}")

    def check(self, **options):
        return self.run("20.multipathd", "monitor", **DEVICES, **options)

    def begin_check(self):
        """Start a check that waits for `gate`."""
        self.set_check(f"{self.wait_for_gate}; {ACTIVE}")
        argv = [self.base / "events/legacy/20.multipathd.script", "monitor"]
        script = subprocess.Popen(argv, env=self.environ, start_new_session=True)
        wait(lambda: self.runs)
        return script

    def wait_for_agent(self):
        wait(lambda: checks.is_locked(self.files.pid) and not self.files.unanswered.exists())

    def kill_agent(self):
        os.kill(self.agent, signal.SIGKILL)
        wait(lambda: not checks.is_locked(self.files.pid))

    def close(self):
        self.gate.touch()
        with suppress(ProcessLookupError):
            os.kill(self.agent, signal.SIGCONT)
        self.daemon.close()
        wait(lambda: is_gone(self.agent))


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("a"))
    yield node
    node.close()


@pytest.fixture
def node(shared_node):
    shared_node.set_check(ACTIVE)
    assert shared_node.check() == Ended(0, "")
    shared_node.wait_for_agent()
    shared_node.set_check(ACTIVE)
    return shared_node


def by_agent(node):
    return [is_worker for _pid, _parent, is_worker in node.runs]


def test_an_event_has_its_scripts_options_output_and_status(node):
    node.set_check('echo "$ANSWER"')
    assert node.check(ANSWER="prio=1 status=active") == Ended(0, "")
    assert node.check() == Ended(1, "multipathd does not know device 'disk'\n")
    assert by_agent(node) == [True, True]


def test_an_event_inherits_what_a_child_of_its_script_would(node):
    seen = node.directory / "seen"
    node.set_check(f"echo $(pwd -P) $(umask) $(ulimit -n) >{seen}; {ACTIVE}")
    assert node.shell("cd /usr; umask 027; ulimit -n 300; run_service multipath monitor").status == 0
    assert (seen.read_text(), by_agent(node)) == ("/usr 0027 300\n", [True])


def test_an_action_gets_its_input_and_other_commands_run_by_themselves(node):
    def run(*argv):
        argv = through_agent(node.files.daemon_socket, argv)
        request = b'{"action": "no.such", "arguments": {}}'
        done = subprocess.run(argv, input=request, env=node.environ, capture_output=True, timeout=LIMIT_S)
        return done.returncode, done.stdout

    refusal = b"cannot run 'no.such': this node's release does not have it"
    assert run(sys.executable, "-P", "-m", "ctdbpy.services.run_action", "trusted") == (1, refusal)
    assert run("sh", "-c", "head -c 3; exit 7") == (7, b'{"a')


def test_a_timeout_ends_the_work_even_if_the_agent_is_stopped(node):
    with node.begin_check() as script:
        ((program, worker, _),) = node.runs
        wait(lambda: working_groups(script.pid) == [script.pid, worker])
        os.kill(node.agent, signal.SIGSTOP)
        os.kill(worker, signal.SIGSTOP)
        os.killpg(script.pid, signal.SIGKILL)
    wait(lambda: is_gone(program) and is_gone(worker))
    os.kill(node.agent, signal.SIGCONT)


def test_the_script_repeats_the_event_of_a_killed_worker(node):
    with node.begin_check() as script:
        ((program, worker, _),) = node.runs
        os.kill(worker, signal.SIGKILL)
        wait(lambda: len(node.runs) == 2)
        assert is_gone(program) and script.poll() is None
        node.gate.touch()
    assert (script.returncode, by_agent(node)) == (0, [True, False])


def test_an_action_whose_worker_is_killed_fails(node):
    argv = through_agent(node.files.daemon_socket, [sys.executable, "-P", "-m", "ctdbpy.services.run_action"])
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(argv, env=node.environ, start_new_session=True, **pipes) as action:
        wait(lambda: len(working_groups(action.pid)) == 2)
        os.kill(working_groups(action.pid)[1], signal.SIGKILL)
        assert b"has died meanwhile" in action.stdout.read()
    assert action.returncode == 1


def test_an_event_outlives_the_agent_and_the_next_check_starts_another(node):
    with node.begin_check() as script:
        node.kill_agent()
        node.gate.touch()
    assert (script.returncode, node.check()) == (0, Ended(0, ""))
    node.wait_for_agent()
    assert node.check() == Ended(0, "")
    assert by_agent(node) == [True, False, True]


def test_an_agent_that_answers_late_does_not_repeat_the_event(node):
    agent = node.agent
    os.kill(agent, signal.SIGSTOP)
    with checks.locked(node.files.starting):  # No other agent replaces it.
        os.utime(node.files.starting)
        assert node.check() == Ended(0, "")
    os.kill(agent, signal.SIGCONT)
    node.wait_for_agent()
    assert node.check() == Ended(0, "")
    assert (node.agent, by_agent(node)) == (agent, [False, True])


@pytest.mark.ci
def test_a_hung_agent_is_replaced(node):
    hung = node.agent
    os.kill(hung, signal.SIGSTOP)
    assert node.check() == Ended(0, "")
    node.wait_for_agent()
    assert is_gone(hung)
    assert "has not answered" in (node.directory / "log").read_text()


@pytest.mark.ci
def test_an_agent_that_is_stopped_while_it_starts_is_replaced(node):
    node.kill_agent()
    node.check()
    wait(lambda: checks.is_locked(node.files.pid) and node.files.pid.read_text() and not is_gone(node.agent))
    hung = node.agent
    os.kill(hung, signal.SIGSTOP)
    node.check()
    node.wait_for_agent()
    assert is_gone(hung)


def test_a_new_agent_takes_a_running_job_over_and_reports_its_result(node):
    node.program("tool", f"{node.wait_for_gate}; echo it is broken; exit 1")
    options = {"CTDB": "tool", "CTDB_PERSISTENT_DB_BACKUP_DIR": str(node.directory / "backups")}
    assert node.run("95.database", "monitor", **options) == Ended(0, "")
    wait(lambda: node.calls("tool"))
    node.kill_agent()
    assert node.run("95.database", "monitor", **options) == Ended(0, "")
    node.wait_for_agent()
    node.gate.touch()
    wait(lambda: "it is broken" in node.run("95.database", "monitor", **options).said)
    done = node.run("95.database", "monitor", **options)
    assert done.status == 0 and done.said.startswith("TROUBLE: cannot back up all persistent databases: ")
    assert node.calls("tool") == []
    assert "WARNING: agent: job 'backup'" in (node.directory / "log").read_text()


@pytest.mark.release
def test_keytabs_are_updated_without_delaying_the_event_and_a_failure_is_reported(tmp_path_factory):
    with closing(Node(tmp_path_factory.mktemp("k"))) as node:
        node.check()
        node.wait_for_agent()
        node.program(
            "testparm", "echo security = ADS; echo realm = LAB.TEST; echo sync machine password script = x"
        )
        node.program("net", f'[ "$1" = ads ] || exit 0; {node.wait_for_gate}; echo disk full; exit 1')
        # The job asks the daemon, which refuses that. The agent keeps its connection.
        with node.daemon.accept()[0]:
            node.daemon.close()
            assert node.run("46.update-keytabs", "monitor") == Ended(0, "")
            node.gate.touch()
            warning = "TROUBLE: cannot update the keytabs: 'net ads keytab' failed: disk full\n"
            wait(lambda: node.run("46.update-keytabs", "monitor") == Ended(0, warning))
        assert node.calls("net")[:2] == [
            "net ads keytab create --machine-pass --option=sync machine password script=",
            "net cache search NEG_CONN_CACHE/*",
        ]


@pytest.mark.ci
def test_an_agent_starts_with_damaged_files(node):
    node.kill_agent()
    for path in (node.files.jobs, node.files.inbox / "offer.backup", node.files.pid):
        path.write_text("[1")
    node.check()
    node.wait_for_agent()
    wait(lambda: not list(node.files.inbox.iterdir()))
    node.check()
    assert by_agent(node) == [False, True]


@pytest.mark.ci
def test_no_event_meets_the_code_from_before_an_upgrade(node, tmp_path):
    shutil.copytree(ROOT / "ctdbpy", tmp_path / "ctdbpy", ignore=shutil.ignore_patterns("lab", "sim"))
    node.kill_agent()
    node.check(PYTHONPATH=str(tmp_path))
    node.wait_for_agent()
    old = node.agent
    Path(tmp_path, "ctdbpy/__init__.py").touch()
    node.check()
    assert by_agent(node) == [False, False]
    wait(lambda: is_gone(old))

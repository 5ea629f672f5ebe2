# SPDX-License-Identifier: GPL-3.0-or-later
"""Upstream's INTEGRATION suites and test clients, unmodified (docs/internals/upstream-tests.md)."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import threading
from concurrent.futures import CancelledError, ThreadPoolExecutor
from pathlib import Path

import pytest

UPSTREAM_SH = Path(__file__).with_name("upstream.sh")
FOLDER = Path(__file__).parents[2] / ".dev" / "upstream"
_BUILD_LIMIT_S = 1800
# database/recovery.002 calls `onnode` 1,600 times, which takes ten minutes on a busy machine.
_RUN_LIMIT_S = 1800
# A script has three daemons of its own, and waits for most of its half minute.
_AT_ONCE = 4
_TRACEBACK = "Traceback (most recent call last)"

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(_BUILD_LIMIT_S + _RUN_LIMIT_S + 60)]

# Listed here, so that collecting tests downloads nothing.
_NUMBERS = {
    "database/basics": (1, 2, 3, 4, 10),
    "database/fetch": (1, 2),
    "database/readonly": (1,),
    "database/recovery": (1, 2, 3, 10, 11),
    "database/transaction": (1, 2, 3, 4, 10),
    "database/traverse": (1, 2),
    "database/vacuum": (1, 2, 3, 30, 31, 32, 33, 34),
    "failover/pubips": (1, 10, 11, 12, 13, 14, 20, 30, 32, 40, 50),
    "simple/basics": (0, 1, 2, 3, 4, 5, 10, 11),
    "simple/cluster": (1, 2, 3, 6, 7, 8, 10, 12, 15, 16, 20, 21, 30, 90, 91),
    "simple/debug": (1, 2, 3),
    "simple/eventscripts": (1, 90),
}
SCRIPTS = [f"{group}.{number:03}" for group, numbers in _NUMBERS.items() for number in numbers]


class KnownDifferenceError(Exception):
    """A script has failed at the step where our daemon differs on purpose."""


#: By script: why it fails, and a pattern of what it prints when it has reached that step.
DIFFERENCES = {
    "simple/cluster.091": (
        "a daemon of another version has to exit; ours stays, refuses the links and logs why",
        r"CTDB_TEST_SAMBA_VERSION=0x(?!00040011)",  # ours is 4.17 towards other nodes
    ),
}


class Runner:
    """Calls upstream.sh, from any thread. Killing a call kills its daemons and clients, too."""

    def __init__(self):
        self._lock = threading.Lock()
        self._processes = []
        self._is_closed = False

    def run(self, *arguments, timeout_s=_RUN_LIMIT_S):
        """Returns exit code and output, which has the daemons' logs after a failure."""
        with self._lock:
            if self._is_closed:
                raise CancelledError
            process = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", UPSTREAM_SH, FOLDER, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                errors="replace",
                process_group=0,
            )
            self._processes.append(process)
        with process:
            try:
                output = process.communicate(timeout=timeout_s)[0]
            except subprocess.TimeoutExpired:
                _kill(process)
                output = f"{process.communicate()[0]}\nkilled after {timeout_s} s"
            finally:
                _kill(process)
        return process.returncode, output

    def close(self):
        """Kill the calls that are under way, and refuse further ones."""
        with self._lock:
            self._is_closed = True
        for process in self._processes:
            _kill(process)


def _kill(process):
    if process.poll() is None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture(scope="module")
def scripts():
    """Fetch and build upstream's tests if needed. Returns their files by the names in `SCRIPTS`."""
    code, output = Runner().run("build", timeout_s=_BUILD_LIMIT_S)
    assert code == 0, output
    found = (FOLDER / "samba/ctdb/tests/INTEGRATION").glob("*/*.sh")
    return {f"{path.parent.name}/{'.'.join(path.name.split('.')[:2])}": path for path in found}


@pytest.fixture(scope="module")
def runs(request, scripts):
    """Run the selected scripts, several at a time. Returns a future of `Runner.run` for each name."""
    cases = [item for item in request.session.items if getattr(item, "function", None) is test_script_passes]
    selected = [item.callspec.params["name"] for item in cases]
    with ThreadPoolExecutor(_AT_ONCE) as pool, contextlib.closing(Runner()) as runner:
        yield {
            name: pool.submit(runner.run, "tests", "ours", scripts[name])
            for name in selected
            if name in scripts
        }


def case(name):
    if name not in DIFFERENCES:
        return name
    reason, _pattern = DIFFERENCES[name]
    mark = pytest.mark.xfail(reason=reason, raises=KnownDifferenceError, strict=True)
    return pytest.param(name, marks=mark)


def test_every_script_of_upstream_is_listed(scripts):
    assert sorted(scripts) == sorted(SCRIPTS)


@pytest.mark.parametrize("name", [case(name) for name in SCRIPTS])
def test_script_passes(runs, name):
    code, output = runs[name].result()
    print(output)
    assert _TRACEBACK not in output
    if code and name in DIFFERENCES and re.search(DIFFERENCES[name][1], output):
        raise KnownDifferenceError(name)
    assert code == 0
    # The exit code is 0 for a script that skips itself, too.
    assert "1/1 tests passed" in output


@pytest.mark.usefixtures("scripts")
def test_clients_pass_on_three_nodes_at_a_time():
    code, output = Runner().run("clients", "ours")
    print(output)
    assert _TRACEBACK not in output
    assert code == 0

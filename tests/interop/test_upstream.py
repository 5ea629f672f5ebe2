# SPDX-License-Identifier: GPL-3.0-or-later
"""Upstream's INTEGRATION suites and test clients, unmodified, against our daemon (docs/upstream-tests.md)."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

RUNNER = Path(__file__).with_name("upstream.sh")
FOLDER = Path(__file__).parents[2] / ".dev" / "upstream"
_BUILD_LIMIT_S = 1800
_RUN_LIMIT_S = 600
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


#: By script: why it fails, and what it prints just before the step that fails.
DIFFERENCES = {
    "simple/cluster.091": (
        "a daemon of another version has to exit; ours stays, refuses the links and logs why",
        "Will use PID file",
    ),
}


class Run:
    """One call of upstream.sh. Killing it kills all the daemons and clients that it has started."""

    def __init__(self, log, *arguments):
        self._log = log
        argv = ["setpriv", "--pdeathsig", "KILL", RUNNER, FOLDER, *arguments]
        with log.open("wb") as output:
            self._process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def wait(self, timeout_s=_RUN_LIMIT_S):
        """Returns exit code and output. The output has the daemons' logs; pytest shows it after a failure."""
        try:
            code = self._process.wait(timeout_s)
        finally:
            self.kill()
            output = self._log.read_text(errors="replace")
            print(output)
        return code, output

    def kill(self):
        self._process.kill()
        self._process.wait()


@pytest.fixture(scope="module")
def scripts(tmp_path_factory):
    """Fetch and build upstream's tests if needed. Returns their files by the names in `SCRIPTS`."""
    code, output = Run(tmp_path_factory.mktemp("upstream") / "build.log", "build").wait(_BUILD_LIMIT_S)
    assert code == 0, output
    found = (FOLDER / "samba/ctdb/tests/INTEGRATION").glob("*/*.sh")
    return {f"{path.parent.name}/{'.'.join(path.name.split('.')[:2])}": path for path in found}


@pytest.fixture(scope="module")
def start(request, scripts, tmp_path_factory):
    """A function that returns the run of a script, and starts the next selected scripts beside it."""
    logs = tmp_path_factory.mktemp("scripts")
    cases = [item for item in request.session.items if getattr(item, "function", None) is test_script_passes]
    selected = [item.callspec.params["name"] for item in cases]
    runs = {}

    def start(name):
        for each in selected[selected.index(name) :][:_AT_ONCE]:
            if each not in runs and each in scripts:
                runs[each] = Run(logs / f"{each.replace('/', '.')}.log", "tests", "ours", scripts[each])
        return runs[name]

    yield start
    for run in runs.values():
        run.kill()


def case(name):
    if name not in DIFFERENCES:
        return name
    reason, _text = DIFFERENCES[name]
    mark = pytest.mark.xfail(reason=reason, raises=KnownDifferenceError, strict=True)
    return pytest.param(name, marks=mark)


def test_every_script_of_upstream_is_listed(scripts):
    assert sorted(scripts) == sorted(SCRIPTS)


@pytest.mark.parametrize("name", [case(name) for name in SCRIPTS])
def test_script_passes(start, name):
    code, output = start(name).wait()
    assert _TRACEBACK not in output
    if code and name in DIFFERENCES and DIFFERENCES[name][1] in output:
        raise KnownDifferenceError(name)
    assert code == 0
    # The exit code is 0 for a script that skips itself, too.
    assert "1/1 tests passed" in output


@pytest.mark.usefixtures("scripts")
def test_clients_pass_on_three_nodes_at_a_time(tmp_path):
    code, output = Run(tmp_path / "clients.log", "clients", "ours").wait()
    assert _TRACEBACK not in output
    assert code == 0

# SPDX-License-Identifier: GPL-3.0-or-later
"""Rules for every test run: it has one of four tiers, ends when told to, and leaves no process behind."""

from __future__ import annotations

import faulthandler
import gc
import logging
import os
import shutil
import signal
from collections import Counter, defaultdict
from pathlib import Path
from types import FrameType

import hypothesis
import pytest
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants

from tests import leftovers, parts, privileges

# Their helper modules assert, too.
pytest.register_assert_rewrite("tests.cluster", "tests.interop")

# Time for fixtures to take a lab down after a signal. The process that started us waits for that.
CLEANUP_LIMIT_S = 90
# Child processes that were told to end may take a moment.
GRACE_S = 5.0

_PRIVILEGED = {"cluster", "interop"}
#: Markers, and the options of the same names.
_TIERS = {"ci": 1, "release": 2, "long": 3}

# Hypothesis's profile "ci" has a fixed seed, no database of earlier examples, and no deadline.
hypothesis.settings.register_profile("seeded", hypothesis.settings.get_profile("ci"), max_examples=25)
hypothesis.settings.register_profile(
    "random", hypothesis.settings.get_profile("default"), deadline=None, print_blob=True
)


def pytest_configure(config: pytest.Config) -> None:
    """Mark the run, and turn the first signal into an orderly end of the session."""
    _choose_examples(is_random=config.getoption("--long"))
    # Each worker collects thousands of tests. By default the garbage collector doubles the time for that.
    gc.set_threshold(100_000)
    os.environ.setdefault(leftovers.MARK_VARIABLE, f"{os.getpid()}")
    # ./dev runs us in the background of a shell, where SIGINT is ignored at the start.
    signal.signal(signal.SIGINT, _stop)
    signal.signal(signal.SIGTERM, _stop)


def _choose_examples(*, is_random: bool) -> None:
    """Give property tests the same examples in every run, or more and new ones with --long."""
    hypothesis.settings.load_profile("random" if is_random else "seeded")
    if not is_random:
        # It also draws the constants of all loaded modules, so a change anywhere in the tree would give each
        # property other examples.
        providers._get_local_constants = Constants


def pytest_unconfigure(config: pytest.Config) -> None:
    """A thread that a failed test has left would keep Python from ending: show it, and end with code 1."""
    # A worker that is done waits for the others, and is then ended by the main process.
    if not hasattr(config, "workerinput"):
        faulthandler.dump_traceback_later(CLEANUP_LIMIT_S, exit=True)


def _stop(_signum: int, _frame: FrameType | None) -> None:
    # Handlers, not SIG_IGN: programs that teardown starts would inherit an ignored signal.
    signal.signal(signal.SIGINT, _still_stopping)
    signal.signal(signal.SIGTERM, _still_stopping)
    faulthandler.dump_traceback_later(CLEANUP_LIMIT_S, exit=True)
    raise KeyboardInterrupt


def _still_stopping(_signum: int, _frame: FrameType | None) -> None:
    pass


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--ci", action="store_true", help="also what .ci/run adds to the gate")
    parser.addoption("--release", action="store_true", help="also most features once, and the promises")
    parser.addoption(
        "--long", action="store_true", help="also slow tests, all seeds, random examples, live ctdbd"
    )
    parser.addoption(
        "--part", type=int, choices=range(parts.PARTS), help="only this part of what --long adds"
    )
    parser.addoption(
        "--slow-first", action="store_true", help="start with files of long timeouts, or many tests"
    )


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave out the tests of higher tiers than the one that is asked for, and skip the impossible ones."""
    if (part := config.getoption("--part")) is None:
        wanted = max((tier for name, tier in _TIERS.items() if config.getoption(name)), default=0)
        chosen = {item for item in items if _tier(item) <= wanted}
    else:
        chosen = _find_part(items, part)
    config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
    items[:] = [item for item in items if item in chosen]
    if config.getoption("--slow-first"):
        _sort_slow_first(items)
    _skip_impossible(items)


def _find_part(items: list[pytest.Item], part: int) -> set[pytest.Item]:
    by_file = defaultdict(list)
    for item in items:
        if _tier(item) == _TIERS["long"]:
            by_file[item.nodeid.partition("::")[0]].append(item)
    lengths = parts.read_table()
    found = set()
    for file, cases in by_file.items():
        assigned = parts.assign(file, len(cases), lengths)
        found.update(case for case, own in zip(cases, assigned, strict=True) if own == part)
    return found


def _skip_impossible(items: list[pytest.Item]) -> None:
    """Skip the tests that lack a privilege or a program. For `.ci/run` that is an error."""
    here = Path(__file__).parent
    for item in items:
        section = item.path.relative_to(here).parts[0] if item.path.is_relative_to(here) else ""
        if section in _PRIVILEGED:
            item.add_marker(pytest.mark.root(*privileges.LAB))
        if obstacle := _obstacle(item):
            if privileges.are_required():
                raise pytest.UsageError(f"cannot run {item.nodeid}, which this run demands: {obstacle}")
            item.add_marker(pytest.mark.skip(reason=obstacle))


def _obstacle(item: pytest.Item) -> str:
    for mark in item.iter_markers("root"):
        if obstacle := privileges.obstacle(*mark.args):
            return obstacle
    for mark in item.iter_markers("programs"):
        for program in mark.args:
            if not shutil.which(program):
                return f"{program} is not installed"
    return ""


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item):
    """A test of the gate fails if it asks for a stack, because building one takes minutes."""

    def refuse(*_arguments, **_options):
        pytest.fail("the gate builds no second Debian and no package: mark this test 'ci' or 'release'")

    with pytest.MonkeyPatch.context() as patch:
        if _tier(item) == 0 and item.path.parent.name in _PRIVILEGED:
            patch.setattr("ctdbpy.lab.stack.images.prepare", refuse)
            patch.setattr("ctdbpy.lab.stack.images.package", refuse)
        return (yield)


def _sort_slow_first(items: list[pytest.Item]) -> None:
    """A slow file that starts last keeps one worker busy long after the others have finished."""
    timeouts = {item.path: mark.args[0] for item in items if (mark := item.get_closest_marker("timeout"))}
    counts = Counter(item.path for item in items)
    items.sort(key=lambda item: (-timeouts.get(item.path, 0), -counts[item.path]))


def _tier(item: pytest.Item) -> int:
    """A case's marker counts before its function's, and that before its file's. The gate has none."""
    case = item.callspec.marks if hasattr(item, "callspec") else []
    return next((_TIERS[mark.name] for mark in (*case, *item.iter_markers()) if mark.name in _TIERS), 0)


def pytest_collection_finish() -> None:
    """The collected tests stay until the end, so the garbage collector need not visit them again."""
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_report_to_serializable():
    """A worker sends its reports as UTF-8, and would crash on a file name that is not."""
    return _without_surrogates((yield))


def _without_surrogates(value):
    if type(value) is str:
        return value.encode(errors="backslashreplace").decode()
    if type(value) is dict:
        return {_without_surrogates(key): _without_surrogates(each) for key, each in value.items()}
    if type(value) in (list, tuple):
        return type(value)(map(_without_surrogates, value))
    return value


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    """Runs after the last fixture: a process that is still there is an error, and is ended."""
    if hasattr(session.config, "workerinput"):
        return  # Other workers may still run, and have the same mark.
    mark = os.environ[leftovers.MARK_VARIABLE]
    for stubborn in leftovers.wait_gone(leftovers.find(mark), GRACE_S):
        os.close(stubborn.pidfd)
    left = leftovers.end(mark)
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if not left or reporter is None:
        return
    reporter.stats.setdefault("error", []).append(
        pytest.TestReport(
            nodeid="the whole run",
            location=("tests/conftest.py", None, "the whole run"),
            keywords={},
            outcome="failed",
            longrepr="this run left processes behind (now ended):\n" + "\n".join(left),
            when="teardown",
        )
    )
    if session.exitstatus == pytest.ExitCode.OK:
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


@pytest.fixture
def caplog(caplog, monkeypatch):
    """Also captures after an earlier test has set up the daemon's log, which keeps its records to itself."""
    logger = logging.getLogger("ctdbpy")
    monkeypatch.setattr(logger, "propagate", True)
    monkeypatch.setattr(logger, "handlers", [])
    caplog.set_level(logging.NOTSET, "ctdbpy")
    return caplog

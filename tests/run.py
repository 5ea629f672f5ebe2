# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev test`: chooses the tests, has `./dev setup` install what they need, and runs them in stages.

It starts before `.venv` exists, so it imports only the standard library.
"""

from __future__ import annotations

import os
import platform
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

from tests import checks, leftovers, privileges
from tests.checks import PYTHON, ROOT, complain, say

SECTIONS = ("tidy", "unit", "simulation", "cluster", "interop", "fuzz")
_LAB_SECTIONS = ("tests/cluster", "tests/interop")
_LARGE = "release(large=True)"
_ALONE = "release(alone=True)"
_SLOW_FIRST = ("--slow-first", "--no-loadscope-reorder")
#: pytest's exit code if no test was chosen.
_NO_TESTS = 5
#: Each child is told to end when this program is killed outright.
_TIED = ("setpriv", "--pdeathsig", "TERM")


@dataclass(frozen=True)
class Tier:
    """A slow machine may need longer than `duration`, so only `limit_s` ends a stage."""

    options: tuple[str, ...]
    duration: str
    limit_s: int


GATE = Tier((), "about 10 minutes", 3000)
CI = Tier(("--ci",), "about 15 minutes, and 8 more to build the stacks", 3000)
RELEASE = Tier(("--release",), "about 100 minutes", 14400)
LONG = Tier(("--long",), "about 30 hours", 172800)
#: By their options. Each tier includes those before it.
_TIERS = {"--ci": CI, "--release": RELEASE, "--long": LONG}


class UsageError(Exception):
    """Its arguments are the mistake, and how to fix it."""


@dataclass
class Request:
    """What the command line asks for."""

    tier: Tier = GATE
    wants_coverage: bool = False
    paths: list[str] = field(default_factory=list)
    pytest_arguments: list[str] = field(default_factory=list)

    @property
    def is_whole(self) -> bool:
        return not self.paths and not self.pytest_arguments


def parse(arguments: list[str]) -> Request:
    """Words before the first of pytest's options choose tests. After it, only paths below tests/ do."""
    request = Request()
    for previous, word in zip(["", *arguments], arguments, strict=False):
        is_path = word.startswith(("tests/", "./tests/")) and previous not in ("--deselect", "--ignore")
        if word in _TIERS:
            request.tier = next(tier for option, tier in reversed(_TIERS.items()) if option in arguments)
        elif word == "--coverage":
            request.wants_coverage = True
        elif is_path or not (word.startswith("-") or request.pytest_arguments):
            request.paths += _find(word)
        else:
            request.pytest_arguments.append(word)
    return request


def _find(word: str) -> list[str]:
    """The paths of a section, a path or a subject. A subject is a part of the paths of test files."""
    if word in SECTIONS:
        return [f"tests/{word}"]
    if (ROOT / word.partition("::")[0]).exists():
        return [word.removeprefix(f"{ROOT}/").removeprefix("./")]
    files = (str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py"))
    if found := sorted(path for path in files if word in path):
        return found
    raise UsageError(
        f"cannot run section '{word}': there is none, and no test file has this subject in its path",
        f"choose from: {' '.join(SECTIONS)}; or give a subject such as nfs, or a path",
    )


@dataclass(frozen=True)
class Stage:
    """One run of pytest. Stages never overlap, and each worker takes a file at a time."""

    name: str
    workers: int
    paths: list[str]
    options: tuple[str, ...]
    needs_lab: bool = True
    #: A module that first builds what the tests need. Beside labs, a compiler would use up their timeouts.
    builder: str = ""


def plan(request: Request, cores: int) -> list[Stage]:
    """The stages that have tests. Quick tests get more workers than cores, because many of them wait."""
    paths = request.paths or [f"tests/{section}" for section in SECTIONS]
    labs = [path for path in paths if path.startswith(_LAB_SECTIONS)]
    others = [path for path in paths if path not in labs]
    stages = [Stage("unit", 2 * cores, others, (*request.tier.options, *_SLOW_FIRST), needs_lab=False)]
    if request.tier in (GATE, CI):
        stages.append(Stage("labs", 2 * cores + 1, labs, _SLOW_FIRST))
        if request.tier is CI:
            sambas = "tests.cluster.sambas" if request.is_whole else ""
            stages.append(
                Stage("ci", 2 * cores, labs, (*CI.options, "-m", "ci", *_SLOW_FIRST), builder=sambas)
            )
    elif request.tier is RELEASE:
        small = f"not ({_LARGE} or {_ALONE})"
        stages.append(Stage("labs", 2 * cores, labs, (*RELEASE.options, "-m", small, *_SLOW_FIRST)))
        stages.append(Stage("large", cores, labs, (*RELEASE.options, "-m", _LARGE, *_SLOW_FIRST)))
        stages.append(Stage("alone", 0, labs, (*RELEASE.options, "-m", _ALONE)))
    else:
        # Some labs have several emulated guests. With less than two cores, even ctdbd fails to start there.
        stages.append(Stage("labs", (cores + 1) // 2, labs, LONG.options))
    return [stage for stage in stages if stage.paths]


def other_suite(request: Request) -> str | None:
    """The release of Debian on which this request also runs the demo and the gate, if any."""
    if not request.is_whole or request.tier not in (RELEASE, LONG):
        return None
    is_trixie = platform.freedesktop_os_release().get("VERSION_CODENAME") == "trixie"
    return "bookworm" if is_trixie else "trixie"


class Run:
    """Runs the stages of a request, and leaves no process and no lab behind."""

    def __init__(self, request: Request) -> None:
        self._request = request
        self._obstacle = privileges.obstacle(*privileges.LAB)
        self._child: subprocess.Popen[bytes] | None = None
        self._interrupts = 0
        self._summary: list[str] = []

    def run(self) -> int:
        """Returns the exit code."""
        began_s = time.monotonic()
        codes = []
        if self._request.is_whole:
            with _compile_tests():
                failed = checks.run()
            self._record("check", f"FAILED: {' '.join(failed)}" if failed else "ok", began_s)
            codes.append(1 if failed else _NO_TESTS)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, self._stop)
        for stage in plan(self._request, min(len(os.sched_getaffinity(0)), 8)):
            if stage.needs_lab and self._obstacle:
                self._summary.append(f"  {stage.name:8} skipped (cluster, interop), because {self._obstacle}")
            else:
                codes.append(pytest_code := self._run_stage(stage))
                if self._interrupts:
                    codes.append(pytest_code or 130)
                    break
        if (suite := other_suite(self._request)) and not self._interrupts and not self._obstacle:
            codes.append(self._run_pristine(suite))
        if self._request.wants_coverage and not self._interrupts:
            codes += [subprocess.call([PYTHON, "-m", "coverage", form]) for form in ("report", "html")]
        for line in ("summary", *self._summary, f"  {time.monotonic() - began_s:.0f} s in all"):
            say(line)
        if failures := [code for code in codes if code not in (0, _NO_TESTS)]:
            return failures[-1]
        if 0 not in codes:
            complain("no test has run; slow ones need --ci, --release or --long")
            return _NO_TESTS
        return 0

    def _run_stage(self, stage: Stage) -> int:
        began_s = time.monotonic()
        mark = f"{os.getpid()}-{time.time_ns()}"
        code = 0
        if stage.builder:
            code = self._run_child([*_TIED, PYTHON, "-m", stage.builder], mark)
        if code == 0:
            code = self._run_child(self._command(stage), mark)
        for line in leftovers.end(mark):
            say(f"ended a leftover {line}")
        if not self._obstacle:
            _remove_orphaned_labs()
        verdicts = {0: "ok", _NO_TESTS: "no test chosen"}
        self._record(stage.name, verdicts.get(code, f"FAILED (exit code {code})"), began_s)
        return code

    def _run_pristine(self, suite: str) -> int:
        began_s = time.monotonic()
        code = self._run_child([*_TIED, str(ROOT / "dev"), "pristine", suite], f"{os.getpid()}-{suite}")
        self._record(suite, f"FAILED (exit code {code})" if code else "ok", began_s)
        return code

    def _run_child(self, command: list[str], mark: str) -> int:
        self._child = subprocess.Popen(command, env={**os.environ, leftovers.MARK_VARIABLE: mark})
        code = self._child.wait()
        return 128 - code if code < 0 else code

    def _command(self, stage: Stage) -> list[str]:
        is_one_file = len(stage.paths) == 1 and Path(stage.paths[0].partition("::")[0]).is_file()
        options = [
            f"--session-timeout={self._request.tier.limit_s}",
            f"--numprocesses={0 if is_one_file else stage.workers}",
            "--dist=loadfile",
            "--durations=10",
            f"--junit-xml={ROOT}/.dev/results/{stage.name}.xml",
            *stage.options,
        ]
        if self._request.wants_coverage:
            # Measuring makes Python code two or three times slower.
            options += ["--cov", "--cov-append", "--cov-report=", "--timeout=600"]
        return [*_TIED, PYTHON, "-m", "pytest", *options, *stage.paths, *self._request.pytest_arguments]

    def _stop(self, _number: int, _frame: object) -> None:
        """The first signal asks pytest to clean up, for up to 90 s. The second ends it."""
        self._interrupts += 1
        if self._child is None:
            return
        if self._interrupts == 1:
            self._child.terminate()
            say("stopping: the tests clean up after themselves (once more to end them at once)")
        else:
            self._child.kill()

    def _record(self, name: str, verdict: str, began_s: float) -> None:
        self._summary.append(f"  {name:8} {verdict} ({time.monotonic() - began_s:.0f} s)")


def _compile_tests() -> subprocess.Popen[bytes]:
    """Let pytest store its bytecode of the tests, or each worker would compile them all again.

    This runs on the core that mypy leaves idle. If it fails, the stages report why.
    """
    environ = {**os.environ, "PYTHONDONTWRITEBYTECODE": "", leftovers.MARK_VARIABLE: f"{os.getpid()}-compile"}
    command = [*_TIED, PYTHON, "-m", "pytest", "--collect-only", "-qqq"]
    return subprocess.Popen(command, env=environ, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def _remove_orphaned_labs() -> None:
    with (ROOT / ".dev/sweep.log").open("wb") as log:
        if subprocess.call([PYTHON, "-m", "ctdbpy.lab", "sweep"], stdout=log, stderr=log):
            complain("lab sweep failed; see .dev/sweep.log")


def _set_up(request: Request) -> None:
    if request.is_whole:
        say(f"test: on two cores {request.tier.duration}, after a set-up of 4 minutes on a new machine")
    if request.tier in (RELEASE, LONG):
        options = ["--long"]
    else:
        options = ["--lean"] if request.paths == ["tests/tidy"] else []
    subprocess.run([*_TIED, ROOT / "dev", "setup", *options], check=True)
    if request.is_whole and request.tier in (RELEASE, LONG):
        say("test: building the earlier releases, the stacks and the kernels; 25 minutes on a new machine")
        subprocess.run([*_TIED, PYTHON, "-m", "tests.builds"], check=True)
    if request.wants_coverage:
        shutil.rmtree(ROOT / ".dev/coverage", ignore_errors=True)


def main(arguments: list[str]) -> int:
    try:
        request = parse(arguments)
        if privileges.are_required() and (obstacle := privileges.obstacle(*privileges.LAB)):
            raise UsageError(
                f"cannot run the labs, which this run demands: {obstacle}",
                "run as root, on a host or in a privileged container; ./dev test runs the other tests",
            )
        _set_up(request)
        return Run(request).run()
    except UsageError as error:
        complain(error.args[0])
        complain(f"to fix: {error.args[1]}")
        return 1
    except subprocess.CalledProcessError:
        return 1
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

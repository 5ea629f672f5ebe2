# SPDX-License-Identifier: GPL-3.0-or-later
"""Running real programs. `tests/cluster/test_hung_programs.py` has one that cannot be killed."""

from __future__ import annotations

import ast
import os
import signal
from pathlib import Path

import pytest

import ctdbpy
from ctdbpy.errors import ProgramError, ProgramNotStarted, ProgramTimeout
from ctdbpy.programs import ProgramResult, run_forked, run_program

LIMIT_S = 60


def shell(script: str, **options) -> ProgramResult:
    return run_program(["sh", "-c", script], **{"timeout_s": LIMIT_S, **options})


@pytest.mark.parametrize("has_pipe", [False, True])
def test_a_program_gets_its_input_and_variables_and_may_print_much(has_pipe: bool) -> None:
    data = bytes(range(256)) * 4096
    result = shell('cat; echo "$X" >&2; exit 3', input=data, environ={"X": "y"}, has_pipe=has_pipe)
    assert result == ProgramResult(3, data, b"y\n")


def test_with_a_pipe_no_line_is_lost_if_a_script_opens_its_output_again() -> None:
    assert shell("echo a >/dev/stdout; echo b >/dev/stdout", has_pipe=True).output == "a\nb\n"


@pytest.mark.parametrize("has_pipe", [False, True])
def test_a_process_that_the_program_leaves_behind_is_not_waited_for(has_pipe: bool) -> None:
    os.kill(int(shell("sleep 600 & echo $!", has_pipe=has_pipe).output), signal.SIGKILL)


def test_errors_name_the_program_and_the_reason() -> None:
    with pytest.raises(ProgramNotStarted, match=r"^cannot run '/no/such': No such file or directory$"):
        run_program(["/no/such"], timeout_s=LIMIT_S)
    with pytest.raises(ProgramError, match=r"^cannot run 'it': exit status 2: last$"):
        shell("echo first >&2; echo last >&2; exit 2", check=True, title="it")
    assert shell("kill -9 $$").failure == "ended by signal 9"


@pytest.mark.parametrize("script", ["exec sleep 600", "exec yes"])
def test_a_timeout_holds_whether_or_not_the_program_prints(script: str) -> None:
    with pytest.raises(ProgramTimeout, match=r"timed out after 0\.05 s"):
        shell(script, timeout_s=0.05, has_pipe=True)


def test_a_forked_function_may_print_crash_or_hang() -> None:
    assert run_forked(lambda: print("é") or 4, timeout_s=LIMIT_S, title="it") == ProgramResult(
        4, "é\n".encode()
    )
    assert run_forked(lambda: os.kill(os.getpid(), 9), timeout_s=LIMIT_S, title="it").status == -9
    with pytest.raises(ProgramTimeout):
        run_forked(signal.pause, timeout_s=0.05, title="it")


def test_no_other_code_of_a_node_waits_for_a_program_by_subprocess() -> None:
    package = Path(ctdbpy.__file__).parent
    # The lab is not installed on nodes, and the other file only builds the package.
    files = [each for each in package.rglob("*.py") if "lab" not in each.relative_to(package).parts]
    found = [
        path.name
        for path in files
        if "subprocess." in (text := path.read_text())
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call)
        and ast.unparse(node.func)
        in {f"subprocess.{name}" for name in ("run", "call", "check_call", "check_output")}
    ]
    assert found == ["native_build.py"]

# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev check`: the formatter, the linters and the type checker. It imports only the standard library."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from tests import privileges
from tests.tidy import tree

ROOT = tree.ROOT
PYTHON = str(ROOT / ".venv/bin/python")
_LINT_IMPORTS = "from importlinter.cli import lint_imports_command as run; run()"


def say(line: str) -> None:
    print(f"dev: {line}", flush=True)


def complain(line: str) -> None:
    print(f"dev: {line}", file=sys.stderr, flush=True)


def shell_scripts() -> list[str]:
    """Every shell script of the tree, told by its first line or its name."""
    return [
        str(path)
        for path in tree.files()
        if path.suffix == ".sh"
        or str(path) == "eventscripts/functions"
        or re.match(r"#!.*[/ ](ba|da)?sh\b", tree.text(path))
    ]


def workflows() -> list[str]:
    """GitHub's workflows. actionlint finds them by itself only in a clone."""
    return [str(path) for path in tree.files() if path.parts[:2] == (".github", "workflows")]


def run() -> list[str]:
    """Run all checks, so that one run shows all there is to fix. Returns the names of those that failed."""
    ruff = [PYTHON, "-m", "ruff"]
    steps = {
        "ruff format": ([*ruff, "format", "--check", "--quiet", "--diff", "."], ".venv/bin/ruff format"),
        "ruff": ([*ruff, "check", "--quiet", "."], "see above; .venv/bin/ruff check --fix fixes some"),
        "mypy": ([PYTHON, "-m", "mypy", "--no-error-summary", "ctdbpy"], "see above"),
        "import-linter": (
            [PYTHON, "-c", _LINT_IMPORTS, "--no-cache"],
            "see above; docs/internals/architecture.md says which package may import which",
        ),
        "shellcheck": (["shellcheck", *shell_scripts()], "see above"),
        "actionlint": (["actionlint", *workflows()], "see above"),
    }
    if not shutil.which("shellcheck") and not privileges.are_required():
        say("check: shellcheck skipped, because it is not installed")
        del steps["shellcheck"]
    # Debian has no package of it, so not even a build server has to have it.
    if not shutil.which("actionlint"):
        say("check: actionlint skipped, because it is not installed; CONTRIBUTING.md says how to get it")
        del steps["actionlint"]
    failed = []
    with ThreadPoolExecutor() as pool:
        results = pool.map(_execute, [command for command, _ in steps.values()])
        for (name, (_, fix)), (code, output) in zip(steps.items(), results, strict=True):
            if code == 0:
                say(f"check: {name} ok")
                continue
            print(output, flush=True)
            complain(f"check: {name} failed")
            complain(f"to fix: {fix}")
            failed.append(name)
    return failed


def _execute(command: list[str]) -> tuple[int, str]:
    try:
        done = subprocess.run(
            command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False
        )
    except OSError as error:
        return 1, f"cannot run {command[0]}: {error.strerror}"
    return done.returncode, done.stdout.decode(errors="replace")


if __name__ == "__main__":
    sys.exit(bool(run()))

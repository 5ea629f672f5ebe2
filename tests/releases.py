# SPDX-License-Identifier: GPL-3.0-or-later
"""Earlier releases, built from this clone's history."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[1]
#: Release 0.1.0.
FIRST_RELEASE = "4e77a80ecfe08a02e0b6924a5ba271b64508e7ca"
#: Its nodes have no terms, and its persistent databases have no history.
RELEASE_WITHOUT_TERMS = "2f96ca836264275a06cdae771e29f60b1dc5e2ef"
#: Its commands for shares and exports change the nodes one by one.
RELEASE_WITHOUT_DESIRED_STATE = "f8a0479a"
#: Its shares have no options, and its nodes do not compare what they serve.
RELEASE_0_3 = "6d0d283d"
#: Its nodes have no agent.
RELEASE_0_4 = "808864d5"
#: Its nodes do not name their faults.
RELEASE_0_5 = "16744f45"
LAST_RELEASE = RELEASE_0_5
#: The promises are tested against these. Only they can share a cluster with this tree.
PROMISED = (RELEASE_0_4, LAST_RELEASE)
ALL = (FIRST_RELEASE, RELEASE_WITHOUT_TERMS, RELEASE_WITHOUT_DESIRED_STATE, RELEASE_0_3, *PROMISED)


def build_release(commit: str) -> Path:
    """The tree of a release, compiled once and kept."""
    kept = ROOT / ".dev" / f"release-{commit[:7]}"
    kept.parent.mkdir(exist_ok=True)
    with kept.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Another worker may be building it.
        if not kept.exists():
            _build(commit, kept)
    return kept


def copy_package(tree: Path, target: Path) -> None:
    """Copy the files that a package of this tree would install."""
    left_out = shutil.ignore_patterns("lab", "sim", "*.pyx", "*.pxd", "*.pyi")
    shutil.copytree(tree / "ctdbpy", target / "ctdbpy", ignore=left_out)


def _build(commit: str, kept: Path) -> None:
    draft = kept.with_suffix(f".{os.getpid()}")
    draft.mkdir(parents=True)
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if archive.returncode:
        draft.rmdir()
        pytest.fail(f"this clone does not have commit {commit}; run 'git fetch --unshallow'")
    subprocess.run(["tar", "x"], cwd=draft, input=archive.stdout, check=True)
    with (draft / "build.log").open("wb") as log:
        build = [sys.executable, "setup.py", "build_ext", "--inplace"]
        subprocess.run(build, cwd=draft, stdout=log, stderr=log, check=True)
    draft.rename(kept)

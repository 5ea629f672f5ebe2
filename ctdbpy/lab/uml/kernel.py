# SPDX-License-Identifier: GPL-3.0-or-later
"""Downloads Debian's user-mode-linux, and unpacks it below this tree. Nothing is installed on the machine."""

from __future__ import annotations

import fcntl
import platform
import shutil
import sys
from pathlib import Path
from typing import Final

from ctdbpy.errors import LabError, ProgramError
from ctdbpy.programs import run_program

#: Relative to the directory that `prepare` returns. The program runs only in that directory.
PROGRAM: Final = "usr/bin/linux.uml"
LIBRARIES: Final = "usr/lib/x86_64-linux-gnu"

_HOME: Final = Path(__file__).resolve().parents[3] / ".dev/uml"
#: The kernel of Debian 13 lacks the fast mode `seccomp`, and cannot start a process on a CPU with AMX.
_SUITE: Final = "forky"
_KEYRING: Final = "/usr/share/keyrings/debian-archive-keyring.gpg"
_LOADER: Final = "ld-linux-x86-64.so.2"
_TIMEOUT_S: Final = 900.0


def prepare() -> Path:
    """Return a directory with the kernel, its modules and its C library. Raises `LabError`."""
    if platform.machine() != "x86_64":
        raise LabError(f"cannot run user-mode-linux on {platform.machine()}: it needs x86_64")
    root, staging = _HOME / _SUITE, _HOME / "draft"
    _HOME.mkdir(parents=True, exist_ok=True)
    with (_HOME / "lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            print(f"lab: downloading user-mode-linux to {root} (once)", file=sys.stderr, flush=True)
            shutil.rmtree(staging, ignore_errors=True)
            for package in _download(staging, "user-mode-linux", "libc6"):
                _run("dpkg-deb", "--extract", str(package), str(staging / "root"))
            _use_own_loader(staging / "root")
            (staging / "root").rename(root)
            shutil.rmtree(staging)
    return root


def _download(directory: Path, *packages: str) -> list[Path]:
    """Download from the machine's mirror, with package lists of our own."""
    release = platform.freedesktop_os_release().get("VERSION_CODENAME", "")
    query = ("--no-release-info", "--format", "$(REPO_URI)", f"Release: {release}", "Component: main")
    mirrors = _run("apt-get", "indextargets", *query).split()
    if not mirrors:
        raise LabError(f"cannot download user-mode-linux: apt has no source for Debian '{release}'")
    mirror = next((each for each in mirrors if each.endswith("/debian/")), mirrors[0])
    (directory / "lists/partial").mkdir(parents=True)
    (directory / "sources.list").write_text(f"deb [signed-by={_KEYRING}] {mirror} {_SUITE} main\n", "utf-8")
    options = {
        "Dir::Etc::SourceList": directory / "sources.list",
        "Dir::Etc::SourceParts": "-",
        "Dir::State::Lists": directory / "lists",
        "Dir::State::Status": "/dev/null",
        "Dir::Cache": directory,
        "Acquire::Languages": "none",
        "APT::Default-Release": _SUITE,
    }
    apt = [
        "env",
        f"--chdir={directory}",
        "apt-get",
        *(f"-o{name}={value}" for name, value in options.items()),
    ]
    _run(*apt, "update", "--error-on=any")
    _run(*apt, "download", *packages)
    return list(directory.glob("*.deb"))


def _use_own_loader(root: Path) -> None:
    """The kernel needs a newer C library than Debian 12 has, and so the dynamic loader of that library.

    The loader cannot be called by hand, because the kernel expects its heap right behind its own code.
    """
    usual = f"/lib64/{_LOADER}".encode()
    own = f"./{_LOADER}".encode().ljust(len(usual), b"\0")
    (root / PROGRAM).write_bytes((root / PROGRAM).read_bytes().replace(usual, own, 1))
    (root / _LOADER).symlink_to(f"{LIBRARIES}/{_LOADER}")


def _run(*argv: str) -> str:
    try:
        return run_program(argv, timeout_s=_TIMEOUT_S, check=True).output
    except ProgramError as error:
        raise LabError(f"cannot prepare user-mode-linux: {error}") from None

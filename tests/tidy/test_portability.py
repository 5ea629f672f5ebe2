# SPDX-License-Identifier: GPL-3.0-or-later
"""The compiled modules pass the compilers of RHEL 9 and of arm64. Nothing is linked or run.

The headers of the C library and the kernel are the target's. So are libfuse's for RHEL 9. Those of other
libraries are this machine's.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from ctdbpy.lab.namespaces import kernel, wan_emulator
from tests.tidy import tree

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(os.uname().machine != "x86_64", reason="the compilers run on x86-64"),
]

_RHEL_9 = ["sysroot_linux-64=2.34", "gxx_impl_linux-64=11", "libfuse=3.10"]
_SYSTEM = Path("/usr/include")
_MULTIARCH = _SYSTEM / "x86_64-linux-gnu"
_CACHE_BUILD = tree.ROOT / "ctdbpy/cache/shell/native_build.py"
#: Generates the cache's binding, and prints the compiler's arguments for it.
_GENERATE_BINDING = f"""
import runpy
for each in runpy.run_path({str(_CACHE_BUILD)!r})["extensions"]():
    print(*each.sources, *each.extra_compile_args)
"""
#: The lab works without compiled modules, so it has these numbers in its source.
_LAB_NUMBERS = f"""
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <linux/if_tun.h>
static_assert(SYS_mount_setattr == {kernel._SYS_MOUNT_SETATTR} && TUNSETIFF == {wan_emulator._TUNSETIFF});
"""


def run(*argv, cwd=tree.ROOT, **environ):
    done = subprocess.run(
        argv, cwd=cwd, env=os.environ | environ, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done


def library_flags(directory, fuse):
    """Options that find the headers of libraries, but not those of this machine's glibc."""
    directory.mkdir()
    for source in (_SYSTEM / "tdb.h", _SYSTEM / "nfsc", fuse):
        (directory / source.name).symlink_to(source)
    for parent in (_SYSTEM, _MULTIARCH):
        shutil.copytree(parent / "openssl", directory / "openssl", dirs_exist_ok=True)
    for machine in ("x86_64", "aarch64"):
        (directory / f"{machine}-linux-gnu").symlink_to(_MULTIARCH)  # for Debian's pyconfig.h
    return [f"-I{directory}", f"-I{sysconfig.get_path('include')}"]


def compile_all(prefix, fuse, scratch):
    flags = library_flags(scratch / "include", fuse)
    binding = run(sys.executable, "-c", _GENERATE_BINDING, cwd=scratch, CC=f"{prefix}gcc", CFLAGS=flags[0])
    assert binding.stdout, binding.stderr
    flags.append("-fsyntax-only")
    arguments = binding.stdout.splitlines()[-1].split()
    run(f"{prefix}gcc", *flags, "-Werror=implicit-function-declaration", *arguments, cwd=scratch)
    (scratch / "lab.cpp").write_text(_LAB_NUMBERS)
    run(f"{prefix}g++", *flags, scratch / "lab.cpp")
    run(
        sys.executable, "setup.py", "--version", "build_ext", "--inplace"
    )  # translates the modules that have changed
    for source in (tree.ROOT / "ctdbpy").rglob("*.pyx"):
        generated = "build/cython" / source.relative_to(tree.ROOT).with_suffix(".cpp")
        run(f"{prefix}g++", *flags, f"-I{source.parent}", "-Ictdbpy/engine", generated)


@pytest.mark.skipif(not shutil.which("micromamba"), reason="needs micromamba, for conda-forge's compiler")
def test_the_modules_compile_for_rhel_9(tmp_path):
    tools = tree.ROOT / ".dev/rhel9"
    if not (tools / "complete").exists():
        shutil.rmtree(tools, ignore_errors=True)
        run("micromamba", "create", "-qy", "-p", tools, "--override-channels", "-c", "conda-forge", *_RHEL_9)
        (tools / "complete").touch()
    compile_all(tools / "bin/x86_64-conda-linux-gnu-", tools / "include/fuse3", tmp_path)


def test_the_modules_compile_for_arm64(tmp_path):
    compile_all("aarch64-linux-gnu-", _SYSTEM / "fuse3", tmp_path)


def test_a_build_without_the_headers_of_the_cache_says_so(tmp_path):
    done = run(sys.executable, "-c", _GENERATE_BINDING, cwd=tmp_path, CFLAGS="-nostdinc")
    assert not done.stdout
    (line,) = done.stderr.splitlines()
    assert line.startswith("building without the cache")

# SPDX-License-Identifier: GPL-3.0-or-later
"""Other systems: the compiled modules pass the compiler of RHEL 9, and two daemons run on an emulated arm64.

For RHEL 9, nothing is linked or run. The headers of the C library, the kernel and libfuse are the target's.
Those of other libraries are this machine's.
"""

from __future__ import annotations

import os
import platform
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from ctdbpy.lab.namespaces import kernel, wan_emulator
from tests.leftovers import MARK_VARIABLE
from tests.tidy import tree

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(os.uname().machine != "x86_64", reason="the compilers run on x86-64"),
]

_RHEL_9 = ["sysroot_linux-64=2.34", "gxx_impl_linux-64=11", "libfuse=3.10"]
_ARM64_PACKAGES = "python3-dev,libtdb-dev,libssl-dev,libfuse3-dev,libnfs-dev,libstdc++6"
#: Two daemons with their guards and workers, and the compiled modules by themselves.
_ARM64_TESTS = [
    "tests/unit/daemon/test_nodes.py::test_a_killed_peer_is_noticed_named_and_taken_back",
    "tests/unit/daemon/test_nodes.py::test_a_pushed_record_is_on_every_node_when_the_push_returns",
    "tests/unit/engine/test_calls.py",
    "tests/unit/host/test_atomics.py",
]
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
    assert done.returncode == 0, done.stdout + done.stderr
    return done


def library_flags(directory, fuse):
    """Options that find the headers of libraries, but not those of this machine's glibc."""
    directory.mkdir()
    for source in (_SYSTEM / "tdb.h", _SYSTEM / "nfsc", fuse):
        (directory / source.name).symlink_to(source)
    for parent in (_SYSTEM, _MULTIARCH):
        shutil.copytree(parent / "openssl", directory / "openssl", dirs_exist_ok=True)
    (directory / _MULTIARCH.name).symlink_to(_MULTIARCH)  # for Debian's pyconfig.h
    return [f"-I{directory}", f"-I{sysconfig.get_path('include')}"]


def translate(directory):
    """Have Cython generate C++ for the modules that have changed, and compile nothing."""
    run(sys.executable, "setup.py", "--version", "build_ext", "--inplace", cwd=directory)


def compile_all(prefix, fuse, scratch):
    flags = library_flags(scratch / "include", fuse)
    binding = run(sys.executable, "-c", _GENERATE_BINDING, cwd=scratch, CC=f"{prefix}gcc", CFLAGS=flags[0])
    assert binding.stdout, binding.stderr
    flags.append("-fsyntax-only")
    arguments = binding.stdout.splitlines()[-1].split()
    run(f"{prefix}gcc", *flags, "-Werror=implicit-function-declaration", *arguments, cwd=scratch)
    (scratch / "lab.cpp").write_text(_LAB_NUMBERS)
    run(f"{prefix}g++", *flags, scratch / "lab.cpp")
    translate(tree.ROOT)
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


def arm64_python(root):
    """Debian's Python for arm64 with our libraries, as a script that starts it in qemu."""
    python = root / "env/bin/python"
    if python.exists():
        return python
    shutil.rmtree(root, ignore_errors=True)
    suite = platform.freedesktop_os_release()["VERSION_CODENAME"]
    run("mmdebstrap", "--variant=extract", "--arch=arm64", f"--include={_ARM64_PACKAGES}", suite, root)
    for link in root.glob("usr/lib/*/*.so"):
        if link.is_symlink() and (target := link.readlink()).is_absolute():
            link.unlink()
            link.symlink_to(root / target.relative_to("/"))
    name = f"python{sysconfig.get_python_version()}"
    run(
        *(sys.executable, "-m", "pip", "install", "-r", "requirements-dev.txt", "--only-binary=:all:"),
        *("--platform=manylinux2014_aarch64", "--platform=manylinux_2_28_aarch64"),
        f"--target={root}/env/lib/{name}/site-packages",
    )
    (root / "env/pyvenv.cfg").write_text(f"home = {root}/usr/bin\ninclude-system-site-packages = false\n")
    python.parent.mkdir()
    python.write_text(f'#!/bin/sh\nexec qemu-aarch64 -L "{root}" -0 "$0" "{root}/usr/bin/{name}" "$@"\n')
    python.chmod(0o755)
    return python


def test_two_daemons_run_on_arm64(tmp_path, tmp_path_factory):
    root = tree.ROOT / ".dev/arm64"
    python = arm64_python(root)
    run("cp", "--parents", *tree.files(), tmp_path)
    # These two steps would take long in the emulator.
    translate(tmp_path)
    run(sys.executable, "-m", "compileall", "-q", tmp_path / "ctdbpy", *root.glob("usr/lib/python3.*"))
    flags = dict.fromkeys(("CPPFLAGS", "LDFLAGS"), f"--sysroot={root}")
    run(python, "setup.py", "build_ext", "--inplace", cwd=tmp_path, CC="aarch64-linux-gnu-gcc", **flags)
    run(python, "-c", "import ctdbpy.cache.shell.native", cwd=tmp_path)
    short = tmp_path_factory.mktemp("a")  # The path of a daemon's socket has at most 107 bytes.
    mark = {MARK_VARIABLE: str(tmp_path)}  # At its end pytest ends all processes with its mark.
    run(python, "-m", "pytest", "--release", f"--basetemp={short}", *_ARM64_TESTS, cwd=tmp_path, **mark)


def test_a_build_without_the_headers_of_the_cache_says_so(tmp_path):
    done = run(sys.executable, "-c", _GENERATE_BINDING, cwd=tmp_path, CFLAGS="-nostdinc")
    assert not done.stdout
    (line,) = done.stderr.splitlines()
    assert line.startswith("building without the cache")

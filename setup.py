# SPDX-License-Identifier: GPL-3.0-or-later
"""Build the compiled modules: every `*.pyx` under ctdbpy becomes one C++ extension linked with libtdb.

All other settings of the package are in pyproject.toml.
"""

from __future__ import annotations

import os
import runpy
import sys
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

CALL = Path("ctdbpy/agent/call")
GENERATED = Path("build/cython")

# Two compilers at a time: that halves the wait, and leaves a small machine usable.
PARALLEL = max(1, min(2, os.cpu_count() or 1))

# Off, because the code checks the bounds of its buffers itself, and the hot path must not check them twice.
DIRECTIVES = {
    "language_level": 3,
    "boundscheck": False,
    "wraparound": False,
    "cdivision": True,
    "initializedcheck": False,
}


def extensions() -> list[Extension]:
    """One extension per Cython module, named by its path."""
    return [
        Extension(
            ".".join(source.with_suffix("").parts),
            [str(source)],
            language="c++",
            libraries=["tdb"],
            depends=[str(header) for header in sorted(source.parent.rglob("*.hpp"))],
            extra_compile_args=["-O2", "-g1"],
        )
        for source in sorted(Path("ctdbpy").rglob("*.pyx"))
        # Outside this tree, the lab is a package of its own.
        if {"--inplace", "editable_wheel"} & set(sys.argv) or source.parts[1] != "lab"
    ]


def compiled() -> list[Extension]:
    """The extensions, with C++ generated under build/. Empty if there is no Cython module."""
    # Imported here, because the Debian source package uses the rest of this file without Cython.
    from Cython.Build import cythonize

    found = extensions()
    if not found:
        return []
    # Cython copies headers next to the generated code. The old copy of a header that has moved would hide it.
    for copy in GENERATED.rglob("*.hpp"):
        copy.unlink()
    modules: list[Extension] = cythonize(
        found, build_dir=str(GENERATED), nthreads=PARALLEL, compiler_directives=DIRECTIVES
    )
    return modules


def cache_binding() -> list[Extension]:
    """The cache's binding to libnfs and libfuse. Empty if their headers are not installed."""
    return runpy.run_path("ctdbpy/cache/shell/native_build.py")["extensions"]()


class BuildNative(build_ext):
    """Also builds the small program with which event scripts call the agent."""

    def build_extensions(self) -> None:
        objects = self.compiler.compile([f"{CALL}.c"], output_dir=self.build_temp, extra_postargs=["-g1"])
        flags = os.environ.get("LDFLAGS", "").split()
        self.compiler.link_executable(objects, str(CALL), output_dir=self.build_lib, extra_postargs=flags)
        super().build_extensions()

    def copy_extensions_to_source(self) -> None:
        self.copy_file(str(self.build_lib / CALL), str(CALL))
        super().copy_extensions_to_source()


# From Python 3.14 on, each of Cython's worker processes imports this file.
if __name__ == "__main__":
    setup(
        ext_modules=compiled() + cache_binding(),
        cmdclass={"build_ext": BuildNative},
        options={"build_ext": {"parallel": PARALLEL}},
    )

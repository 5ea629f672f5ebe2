# SPDX-License-Identifier: GPL-3.0-or-later
"""Compile the source package's generated C++, the cache's binding and the agent's program into build/lib.

It uses the parts of setup.py, but not `setup()`: the setuptools of Debian 12 cannot read pyproject.toml.
"""

from __future__ import annotations

import json
import logging
import runpy
from pathlib import Path

from setuptools import Distribution, Extension


def read_extension(source: Path) -> Extension:
    """Return the extension for a generated file. Cython has noted its name, libraries and flags in it."""
    text = source.read_text(encoding="utf-8")
    metadata = text.partition("BEGIN: Cython Metadata")[2].partition("END: Cython Metadata")[0]
    settings = json.loads(metadata)["distutils"]
    settings["sources"] = [str(source)]
    return Extension(**settings)


# The build log has to show the compiler's command lines.
logging.basicConfig(level=logging.INFO, format="%(message)s")
setup = runpy.run_path("setup.py")
extensions = [read_extension(source) for source in sorted(Path("generated").rglob("*.cpp"))]
distribution = Distribution(
    {
        "ext_modules": extensions + setup["cache_binding"](),
        "cmdclass": {"build_ext": setup["BuildNative"]},
        "options": {"build_ext": {"build_lib": "build/lib", "parallel": setup["PARALLEL"]}},
    }
)
distribution.run_command("build_ext")

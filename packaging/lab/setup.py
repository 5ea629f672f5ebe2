# SPDX-License-Identifier: GPL-3.0-or-later
"""Build `ctdbpy.lab` and `ctdbpy.sim`. They are installed into the directory of the package ctdbpy."""

from __future__ import annotations

import runpy
from pathlib import Path

from Cython.Build import cythonize
from setuptools import Extension, find_packages, setup

TREE = Path("../..")
VERSION = runpy.run_path(str(TREE / "ctdbpy/__init__.py"))["__version__"]
LOAD = Extension("ctdbpy.lab.load", [str((TREE / "ctdbpy/lab/load.pyx").resolve())], language="c++")

setup(
    version=VERSION,
    install_requires=[f"ctdbpy=={VERSION}"],
    package_dir={"ctdbpy": str(TREE / "ctdbpy")},
    packages=find_packages(TREE, include=["ctdbpy.lab*", "ctdbpy.sim*"]),
    ext_modules=cythonize([LOAD], build_dir="build/cython", include_path=[str(TREE)]),
)

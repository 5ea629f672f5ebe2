# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds what the subjects have declared.

A subject is a package with a module `subject`, directly in `ctdbpy` or in one of its packages.
"""

from __future__ import annotations

import importlib
import os
from collections.abc import Iterator
from typing import Any, TypeVar

import ctdbpy
from ctdbpy.runtime.declarations import Action, Job, Service

D = TypeVar("D")
Named = TypeVar("Named", Service, Job, Action[Any, Any])


def declared(kind: type[D]) -> Iterator[D]:
    """All declarations of one kind. A subject is imported only when the caller comes to it."""
    for package in _packages(ctdbpy.__path__[0], "ctdbpy", depth=2):
        for value in vars(importlib.import_module(f"{package}.subject")).values():
            if isinstance(value, kind):
                yield value


def find(kind: type[Named], name: str) -> Named:
    """The declaration with this name. Raises KeyError."""
    for each in declared(kind):
        if each.name == name:
            return each
    raise KeyError(name)


def _packages(directory: str, package: str, *, depth: int) -> Iterator[str]:
    """The subjects below a package. One has no others inside."""
    folders = sorted(each.name for each in os.scandir(directory) if each.is_dir())
    for folder in folders:
        if os.path.exists(f"{directory}/{folder}/subject.py"):
            yield f"{package}.{folder}"
        elif depth > 1 and folder != "__pycache__":
            yield from _packages(f"{directory}/{folder}", f"{package}.{folder}", depth=depth - 1)

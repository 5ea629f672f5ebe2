# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds what the subjects have declared.

A subject is a package with a module `subject`, in `ctdbpy.servers` or directly in `ctdbpy`.
"""

from __future__ import annotations

import importlib
import os
from collections.abc import Iterator
from functools import cache
from typing import Any, TypeVar

import ctdbpy
from ctdbpy.runtime.declarations import Action, Job, Service

D = TypeVar("D")
Named = TypeVar("Named", Service, Job, Action[Any, Any])


def declared(kind: type[D]) -> Iterator[D]:
    """All declarations of one kind. A subject is imported only when the caller comes to it."""
    for package in _packages():
        for value in vars(importlib.import_module(f"{package}.subject")).values():
            if isinstance(value, kind):
                yield value


def find(kind: type[Named], name: str) -> Named:
    """The declaration with this name. Raises KeyError."""
    for each in declared(kind):
        if each.name == name:
            return each
    raise KeyError(name)


@cache
def _packages() -> list[str]:
    """The servers come first, because the events of a failover are theirs.

    The list is read once, because another release may be installed while this process runs.
    """
    top = ctdbpy.__path__[0]
    packages = []
    for parent, directory in (("ctdbpy.servers", f"{top}/servers"), ("ctdbpy", top)):
        for name in sorted(os.listdir(directory)):
            if os.path.exists(f"{directory}/{name}/subject.py"):
                packages.append(f"{parent}.{name}")
    return packages

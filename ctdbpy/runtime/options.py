# SPDX-License-Identifier: GPL-3.0-or-later
"""Loads the options of an event script outside of that script. Their files are shell scripts."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from ctdbpy.errors import CheckError
from ctdbpy.programs import run_program
from ctdbpy.runtime.node import Node

_PRINT_OPTIONS: Final = """
if [ -r "$CTDB_BASE/functions" ]; then . "$CTDB_BASE/functions"; load_script_options legacy "$1"; fi >&2
exec env -0
"""


def load(node: Node, script: str) -> Node:
    """The node with the options of a script, such as "60.nfs". Raises CheckError.

    It has its own warnings, conditions and output: those belong to that script.
    """
    before = {**node.environ, "CTDB_BASE": str(node.base)}
    result = run_program(["/bin/sh", "-c", _PRINT_OPTIONS, "sh", script], timeout_s=None, environ=before)
    if result.status:
        raise CheckError(f"cannot load the options of {script}: {result.errors}")
    environ = {}
    for entry in os.fsdecode(result.stdout).split("\0")[:-1]:
        variable, _, value = entry.partition("=")
        environ[variable] = value
    return replace(
        Node.from_environment(environ),
        author=node.author,
        is_starting=node.is_starting,
        is_health_check=node.is_health_check,
    )


@contextmanager
def exported(node: Node) -> Iterator[Node]:
    """Have the programs that start during the block inherit the node's options, as in its script.

    A site sets variables there for its servers and tools. Our own code reads options only from the node.
    """
    before = dict(os.environ)
    os.environ.clear()
    os.environ.update(node.environ)
    try:
        yield node
    finally:
        os.environ.clear()
        os.environ.update(before)


@contextmanager
def script_options(node: Node, script: str) -> Iterator[Node]:
    """`load`, and `exported` for the block. Raises CheckError."""
    with exported(load(node, script)) as loaded:
        yield loaded

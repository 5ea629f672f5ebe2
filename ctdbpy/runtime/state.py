# SPDX-License-Identifier: GPL-3.0-or-later
"""What scripts remember between events: small files, each declared once with its name, type and lifetime.

    _RESTARTS = StateFile("supervised/{}.restarts", list[float])

    times_s = _RESTARTS.of("smbd").read(node) or []

A package upgrade replaces the scripts under a running daemon, and so does the way back. So another release
may have written a file: add fields with defaults, and give a new meaning a new name.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from copy import copy
from enum import Enum, auto
from pathlib import Path
from typing import Any, Final, Generic, Self, TypeVar

from ctdbpy.errors import CheckError
from ctdbpy.host.files.atomic import rename_durably
from ctdbpy.runtime import typed_json
from ctdbpy.runtime.node import Node

#: 00.ctdb keeps this directory when the daemon starts, and deletes all other state.
PERSISTENT_DIR: Final = "lasting"
#: 00.ctdb deletes this directory after each recovery.
_RECOVERY_DIR: Final = "until-recovery"


T = TypeVar("T")


class Lifetime(Enum):
    """How long a file is kept."""

    #: Until the next recovery, before which the node may have missed changes.
    RECOVERY = auto()
    #: Until the daemon starts again.
    DAEMON = auto()
    #: Also over a restart and a power failure. All later releases have to read the format.
    LASTING = auto()


class _Declaration:
    """The place of a file. Its name is relative to the directory of its lifetime, and may have a `{}`."""

    def __init__(self, name: str, lifetime: Lifetime = Lifetime.DAEMON) -> None:
        self._name = name
        self._lifetime = lifetime

    def of(self, name: str) -> Self:
        """The file that has this name, such as a service's, in place of `{}`."""
        single = copy(self)
        single._name = self._name.format(name)
        return single

    def path(self, node: Node) -> Path:
        """Where the file lies on this node."""
        if self._lifetime is Lifetime.LASTING:
            return node.state / PERSISTENT_DIR / self._name
        if self._lifetime is Lifetime.RECOVERY:
            return node.state / _RECOVERY_DIR / self._name
        return node.state / self._name

    def exists(self, node: Node) -> bool:
        """Whether the file is there, whatever it contains."""
        return self.path(node).exists()

    def delete(self, node: Node) -> None:
        """Delete the file, if it exists. Raises OSError."""
        delete(self.path(node))


class StateFile(_Declaration, Generic[T]):
    """A file with one value of a type that `typed_json` knows. It is replaced atomically."""

    def __init__(self, name: str, kind: type[T], lifetime: Lifetime = Lifetime.DAEMON) -> None:
        super().__init__(name, lifetime)
        self._decode = typed_json.decoder(kind)

    def read(self, node: Node) -> T | None:
        """The value. None if the file is missing, damaged, or has a value of another type."""
        return self.read_at(self.path(node))

    def read_at(self, path: Path) -> T | None:
        """Like `read`, for a program that has no `Node`, and finds the file itself."""
        try:
            return self._decode(read(path))
        except ValueError:
            return None

    def write(self, node: Node, value: T) -> None:
        """Store a value, unless the file has it already. Raises CheckError."""
        data = typed_json.encode(value)
        if data != read(self.path(node)):
            write(self.path(node), data)

    def try_write(self, node: Node, value: T) -> None:
        """Like `write`, for a check that has to go on when the node's own disk is full."""
        with suppress(CheckError):
            self.write(node, value)


class Marker(_Declaration):
    """A file whose existence is all that it says. Unlike a value, it can be stored on a full disk."""

    def set(self, node: Node) -> None:
        """Create the file, unless it exists. A failure is ignored."""
        mark(self.path(node))


def read(path: Path) -> Any:
    """The value in a file; None if there is no file, or if it cannot be read."""
    try:
        return json.loads(path.read_text(encoding="utf-8"))
    except (OSError, ValueError, RecursionError):
        return None


def read_dict(path: Path) -> dict[str, Any]:
    """The dictionary in a file; empty if there is none."""
    found = read(path)
    return found if isinstance(found, dict) else {}


def write(path: Path, value: object) -> None:
    """Write a value to a file. Raises CheckError."""
    temporary = path.with_name(f"{path.name}.{os.getpid()}")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        temporary.write_text(json.dumps(value), encoding="utf-8")
        if path.parent.name == PERSISTENT_DIR:
            rename_durably(temporary, path)
        else:
            # No fsync needed: after a power failure 00.ctdb deletes these files anyway.
            temporary.rename(path)
    except OSError as error:
        with suppress(OSError):
            temporary.unlink()
        raise CheckError(f"cannot write '{path}': {error.strerror}") from None


def mark(path: Path) -> None:
    """Create an empty file, unless it exists. A failure is ignored.

    XFS has no new inode on a full disk, but still makes a hard link to a lock file in the same directory.
    """
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.touch()
    except OSError:
        with suppress(OSError, StopIteration):
            os.link(next(path.parent.glob("*.lock")), path)


def delete(path: Path) -> None:
    """Delete a file, if it exists."""
    path.unlink(missing_ok=True)


def persistent_path(node: Node, name: str) -> Path:
    """The path of a file that survives a restart of the daemon."""
    return node.state / PERSISTENT_DIR / name

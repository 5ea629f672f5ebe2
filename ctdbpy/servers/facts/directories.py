# SPDX-License-Identifier: GPL-3.0-or-later
"""Directories that are to be served: how a node sees one, and the rules for the text of its path."""

from __future__ import annotations

import posixpath
import re
import unicodedata
from collections.abc import Iterator
from typing import Final, NotRequired, TypedDict

from ctdbpy.errors import InvalidArgument

#: A share of these would let its users take over the node.
_SYSTEM: Final = re.compile(r"/(bin|boot|dev|etc|lib(32|64|x32)?|proc|root|sbin|sys|usr)(/.*)?|/")
#: Controls, line and paragraph separators, and bytes that are not UTF-8.
_UNSAFE_CATEGORIES: Final = ("Cc", "Zl", "Zp", "Cs")
_PATH_BYTES_MAX: Final = 1000


class DirectoryView(TypedDict):
    """A directory, or its nearest parent that exists, as one node sees it.

    ids: uid and gid, or -1. losses: see `mount_options.find_losses`; missing if they do not matter.
    has_local_locks: other nodes do not see its POSIX locks.
    """

    exists: bool
    has_marker: bool
    is_local: bool
    is_fuse: bool
    inode: int
    device: int
    fsname: str
    fsid: int
    ids: list[int]
    losses: NotRequired[dict[str, str]]
    has_local_locks: NotRequired[bool]


def normalize(path: str, *, is_on_host: bool = True) -> str:
    """Check a path's text, and remove needless slashes. Raises InvalidArgument.

    is_on_host: False for a path inside a file system that smbd reaches without a mount.
    """
    if not path.startswith("/") or ".." in path.split("/"):
        raise InvalidArgument(f"cannot use {path!r}: give an absolute path without '..'")
    path = posixpath.normpath("/" + path.lstrip("/"))
    reject_control_characters(path, "use")
    if re.search(r'["%\\]|  | $', path) or len(path.encode()) > _PATH_BYTES_MAX:
        raise InvalidArgument(
            f'cannot use {path!r}: a path has up to {_PATH_BYTES_MAX} bytes, without " % \\, '
            "and double or final spaces"
        )
    if is_on_host and _SYSTEM.fullmatch(path):
        raise InvalidArgument(f"cannot use {path!r}: it is a system directory")
    return path


def reject_control_characters(text: str, verb: str) -> None:
    """Raise InvalidArgument for a character that cannot stand in a line of a server's configuration."""
    for character in text:
        if not character.isprintable() and unicodedata.category(character) in _UNSAFE_CATEGORIES:
            raise InvalidArgument(
                f"cannot {verb} {text!r}: it has the control character U+{ord(character):04X}"
            )


def overlaps(one: str, other: str) -> bool:
    """Whether two directories have files in common."""
    return posixpath.normpath(one) in at_and_above(other) or posixpath.normpath(other) in at_and_above(one)


def at_and_above(path: str) -> Iterator[str]:
    """A path in its normal form, and then each of its parents."""
    path = posixpath.normpath(path)
    yield path
    while posixpath.dirname(path) != path:
        path = posixpath.dirname(path)
        yield path

# SPDX-License-Identifier: GPL-3.0-or-later
"""Matches the names of files and users as people type them."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable


def fold(name: str) -> str:
    """Ignore case, the kind of slashes, and how accents are encoded."""
    return unicodedata.normalize("NFC", name).replace("\\", "/").casefold()


def matches_name(typed: str, names: Iterable[str]) -> bool:
    """Whether a filter is empty, or has one of these shares or users. A user's domain is optional."""
    return not typed or any(f"/{fold(name)}".endswith(f"/{fold(typed)}") for name in names)


def matches_path(typed: str, path: str, share_paths: Iterable[str], *, is_part: bool) -> bool:
    r"""Whether `typed` names the file at `path`, which clients know as one of `share_paths`: SHARE/NAME.

    It may be the path, \\SERVER\SHARE\NAME, X:\NAME, or the last components of the path.
    is_part: it may also be a directory above the file, or any part of a name.
    """
    typed, path = fold(typed), fold(path)
    if typed.startswith("//"):
        target = typed[2:].partition("/")[2].rstrip("/")
        return any(
            each == target or (is_part and each.startswith(f"{target}/")) for each in map(fold, share_paths)
        )
    typed = re.sub(r"^([a-z]:|\.)/", "", typed)
    if is_part:
        return typed in path or any(typed in fold(each) for each in share_paths)
    if typed.startswith("/"):
        return path == typed.rstrip("/")
    return any(f"/{fold(each)}".endswith(f"/{typed.rstrip('/')}") for each in (path, *share_paths))


def is_guess(typed: str, share_paths: Iterable[str]) -> bool:
    r"""Whether `typed` is X:\NAME, and names this file only if that drive is mapped to a subdirectory."""
    drive = re.fullmatch(r"[a-z]:/+(.*?)/*", fold(typed))
    return drive is not None and all(fold(each).partition("/")[2] != drive[1] for each in share_paths)

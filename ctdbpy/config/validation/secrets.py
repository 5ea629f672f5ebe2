# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds configurations with secrets, which other users of the host must not read."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.config.configuration import Configuration
from ctdbpy.config.parsing.notes import Risky
from ctdbpy.config.schema.cluster_file import ClusterFile

_WORLD_BITS: Final = 0o007
_SECRET_NAME: Final = re.compile(r"PASS|PWD|SECRET|TOKEN|CRED|KEY|COMMUNITY", re.I)


def has_secrets(file: ClusterFile) -> bool:
    """True for a fence command with arguments, and for a variable or another option named like a secret.

    Each host has the whole file, so the commands of all nodes count.
    """
    settings = (*file.settings, *(each for node in file.nodes for each in node.settings))
    commands = [each.text for each in settings if each.option == "fence command"]
    names = [option.name for option in file.services] + file.lock.split()[1:]
    names += [text for each in file.ignored for text in (*each.keys, each.value)]
    return any(len(command.split()) > 1 for command in commands) or any(map(_SECRET_NAME.search, names))


def file_mode(configuration: Configuration, mode: int) -> int:
    """The mode for a cluster file: `mode`, but not readable for others if it has secrets."""
    file = configuration.cluster
    return mode & ~_WORLD_BITS if file is not None and has_secrets(file) else mode


def world_readable_warning(configuration: Configuration, path: Path) -> str:
    """What to do if other users can read secrets in this file, "" if they cannot."""
    try:
        is_world_accessible = bool(path.stat().st_mode & _WORLD_BITS)
    except OSError:
        return ""
    if not (is_world_accessible and configuration.cluster is not None and has_secrets(configuration.cluster)):
        return ""
    return Risky.of(codes.SECRET_READABLE(path=path))

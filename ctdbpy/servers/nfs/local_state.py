# SPDX-License-Identifier: GPL-3.0-or-later
"""This node's own NFS state: whether it forwards locks, and where its files are."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from ctdbpy.runtime.node import Node

FORWARDING_SCRIPT: Final = "61.nlm-forward.script"


def is_forwarding(node: Node) -> bool:
    """Whether one lock manager serves all nodes (61.nlm-forward)."""
    return os.access(node.base / "events" / "legacy" / FORWARDING_SCRIPT, os.X_OK)


def state_dir(node: Node) -> Path:
    """The directory where 60.nfs keeps files between events."""
    return node.state_dir("60.nfs")

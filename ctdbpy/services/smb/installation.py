# SPDX-License-Identifier: GPL-3.0-or-later
"""Where this host's Samba has its files. Functions raise ServiceError."""

from __future__ import annotations

import re
import shutil
from functools import cache
from pathlib import Path
from typing import Final

from ctdbpy.services.runtime import commands

_TIMEOUT_S: Final = 20


def main_file() -> Path:
    """The real path of smb.conf."""
    return Path(build_option("CONFIGFILE") or "/etc/samba/smb.conf").resolve()


def build_option(name: str) -> str:
    """A path that is compiled into smbd, or ""."""
    found = re.search(rf"{name}: (.+)", _describe_build(shutil.which("smbd") or "smbd"))
    return found[1] if found else ""


@cache
def _describe_build(smbd: str) -> str:
    return commands.run([smbd, "-b"], timeout_s=_TIMEOUT_S, title="smbd -b").output

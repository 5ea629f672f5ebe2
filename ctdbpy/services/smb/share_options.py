# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks this node's Samba whether a share can have a parameter. One bad value breaks all shares."""

from __future__ import annotations

import tempfile
from difflib import get_close_matches
from functools import cache
from typing import Final

from ctdbpy.errors import InvalidArgument
from ctdbpy.services.runtime import commands
from ctdbpy.services.smb.smb_conf import SambaConfiguration

_TIMEOUT_S: Final = 20


@cache
def require_valid(name: str, value: str | None) -> None:
    """Raises InvalidArgument, and ServiceError if testparm cannot run."""
    if ":" in name:
        return  # Only the module that reads such a parameter knows it.
    # A synonym, such as `writeable`, would override a parameter under another name.
    if name not in _names():
        hint = "".join(f"; did you mean '{each}'?" for each in get_close_matches(name, _names(), n=1))
        raise InvalidArgument(f"cannot set {name!r}: give a name that 'testparm -v' prints{hint}")
    if value is None:
        return
    with tempfile.NamedTemporaryFile("w", encoding="utf-8") as file:
        file.write(f"[share]\npath = /\n{name} = {value}\n")
        file.flush()
        argv = ["testparm", "-s", "--skip-logic-checks", file.name]
        result = commands.run(argv, timeout_s=_TIMEOUT_S, check=False)
    if "found in service section" in result.errors:
        raise InvalidArgument(f"cannot set {name!r} for a share: it belongs in [global]")
    if result.status:
        raise InvalidArgument(f"cannot set {name!r} to {value!r}: Samba refuses that value")


@cache
def _names() -> list[str]:
    argv = ["testparm", "-s", "-v", "--skip-logic-checks", "/dev/null"]
    return list(SambaConfiguration.parse(commands.run(argv, timeout_s=_TIMEOUT_S).output).sections["global"])

# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks this node's Samba whether a share can have a parameter. One bad value breaks all shares."""

from __future__ import annotations

from difflib import get_close_matches
from functools import cache

from ctdbpy.errors import InvalidArgument
from ctdbpy.servers.smb import testparm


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
    if objection := testparm.find_objection(name, value):
        raise InvalidArgument(objection)


@cache
def _names() -> list[str]:
    return testparm.parameter_names()

# SPDX-License-Identifier: GPL-3.0-or-later
"""The SMB passwords in the cluster's passdb.tdb. Functions raise ServiceError."""

from __future__ import annotations

import re
from typing import Final

from ctdbpy.errors import InvalidArgument, ServiceError
from ctdbpy.services.runtime import commands

#: Samba's tools read a password into 256 bytes, and drop the rest without an error.
_BYTES_MAX: Final = 250
_TIMEOUT_S: Final = 30
_PDBEDIT: Final = ("pdbedit", "--option=clustering=yes")


def require_valid(password: str) -> None:
    """Raises InvalidArgument."""
    if not 0 < len(password.encode(errors="replace")) <= _BYTES_MAX or re.search(
        "[\0\r\n\ud800-\udfff]", password
    ):
        raise InvalidArgument(f"cannot use this password: give one line of 1 to {_BYTES_MAX} bytes")


def users() -> dict[str, bool]:
    """By name in lower case: whether the user is enabled."""
    listed = commands.run([*_PDBEDIT, "--list", "--smbpasswd-style"], timeout_s=_TIMEOUT_S, check=False)
    if listed.status:  # Its output has hashes, so the error must not quote that.
        raise ServiceError(f"cannot list the SMB users: pdbedit has ended with status {listed.status}")
    found = re.findall(r"(?m)^([^:\n]+):.*:\[(.*)\]:", listed.output)
    return {name.lower(): "D" not in flags for name, flags in found if "U" in flags}


def store(name: str, password: str) -> None:
    """A user who has one already keeps the SID."""
    require_valid(password)
    argv = [*_PDBEDIT, "--create", "--password-from-stdin", f"--user={name}"]
    commands.run(argv, timeout_s=_TIMEOUT_S, input=f"{password}\n" * 2, title="pdbedit")


def delete(name: str) -> None:
    """Samba can do this only while the host still has the account."""
    commands.run([*_PDBEDIT, "--delete", f"--user={name}"], timeout_s=_TIMEOUT_S, title="pdbedit")

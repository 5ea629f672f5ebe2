# SPDX-License-Identifier: GPL-3.0-or-later
"""The SMB passwords in the cluster's passdb.tdb, or in the host's own. Functions raise ServiceError."""

from __future__ import annotations

import re
from typing import Final

from ctdbpy.errors import InvalidArgument, ServiceError
from ctdbpy.services.runtime import commands
from ctdbpy.services.smb.smb_conf import clustering_option

#: Samba's tools read a password into 256 bytes, and drop the rest without an error.
_BYTES_MAX: Final = 250
_TIMEOUT_S: Final = 30


def require_valid(password: str) -> None:
    """Raises InvalidArgument."""
    if not 0 < len(password.encode(errors="replace")) <= _BYTES_MAX or re.search(
        "[\0\r\n\ud800-\udfff]", password
    ):
        raise InvalidArgument(f"cannot use this password: give one line of 1 to {_BYTES_MAX} bytes")


def users(*, is_clustered: bool = True) -> dict[str, bool]:
    """By name in lower case: whether the user is enabled."""
    argv = [*_pdbedit(is_clustered), "--list", "--smbpasswd-style"]
    listed = commands.run(argv, timeout_s=_TIMEOUT_S, check=False)
    if listed.status:  # Its output has hashes, so the error must not quote that.
        raise ServiceError(f"cannot list the SMB users: pdbedit has ended with status {listed.status}")
    found = re.findall(r"(?m)^([^:\n]+):.*:\[(.*)\]:", listed.output)
    return {name.lower(): "D" not in flags for name, flags in found if "U" in flags}


def store(name: str, password: str) -> None:
    """A user who has one already keeps the SID."""
    require_valid(password)
    argv = [*_pdbedit(is_clustered=True), "--create", "--password-from-stdin", f"--user={name}"]
    commands.run(argv, timeout_s=_TIMEOUT_S, input=f"{password}\n" * 2, title="pdbedit")


def delete(name: str, *, is_clustered: bool = True) -> None:
    """Samba can do this only while the host still has the account."""
    argv = [*_pdbedit(is_clustered), "--delete", f"--user={name}"]
    commands.run(argv, timeout_s=_TIMEOUT_S, title="pdbedit")


def _pdbedit(is_clustered: bool) -> list[str]:
    return ["pdbedit", clustering_option(is_clustered)]

# SPDX-License-Identifier: GPL-3.0-or-later
"""The SMB passwords in the cluster's passdb.tdb, or in the host's own. Functions raise ServiceError."""

from __future__ import annotations

import os
import re
from typing import Final

from ctdbpy.errors import InvalidArgument, ServiceError
from ctdbpy.runtime import commands
from ctdbpy.servers.smb.smb_conf import clustering_option

#: Samba's tools read a password into 256 bytes, and drop the rest without an error.
_BYTES_MAX: Final = 250
_TIMEOUT_S: Final = 30
#: Account flags. Source: pdbedit(8), --account-control.
_DISABLED: Final = "D"
_LOCKED_OUT: Final = "L"
_SETTABLE: Final = frozenset("NDHLX")


def require_valid(password: str) -> None:
    """Raises InvalidArgument."""
    if not 0 < len(password.encode(errors="replace")) <= _BYTES_MAX or re.search(
        "[\0\r\n\ud800-\udfff]", password
    ):
        raise InvalidArgument(f"cannot use this password: give one line of 1 to {_BYTES_MAX} bytes")


def users(*, is_clustered: bool = True) -> dict[str, bool]:
    """By name in lower case: whether the user is enabled."""
    return {name: _DISABLED not in flags for name, flags in _read_flags(is_clustered).items()}


def store(name: str, password: str, *, is_disabled: bool = False) -> None:
    """Set a password. A user who has one already keeps the SID, and one who is disabled stays so.

    Samba enables a user who gets a password, so such a user is locked out meanwhile.
    Source: local_password_change() in source3/passdb/passdb.c.
    """
    require_valid(password)
    flags = _read_flags(is_clustered=True).get(name.lower(), set())
    if not (is_disabled or _DISABLED in flags):
        _write_password(name, password)
        return
    if not flags:
        # Only a user with a password has flags.
        _write_password(name, os.urandom(24).hex())
    _write_flags(name, flags | {_DISABLED, _LOCKED_OUT}, is_clustered=True)
    try:
        _write_password(name, password)
    finally:
        _write_flags(name, flags | {_DISABLED}, is_clustered=True)


def set_enabled(name: str, *, is_enabled: bool, is_clustered: bool = True) -> None:
    """Enable or disable a user who has a password. Enabling also ends a lockout."""
    flags = _read_flags(is_clustered).get(name.lower(), set())
    if is_enabled:
        flags -= {_DISABLED, _LOCKED_OUT}
    else:
        flags.add(_DISABLED)
    _write_flags(name, flags, is_clustered)


def delete(name: str, *, is_clustered: bool = True) -> None:
    """Samba can do this only while the host still has the account."""
    argv = [*_pdbedit(is_clustered), "--delete", f"--user={name}"]
    commands.run(argv, timeout_s=_TIMEOUT_S, title="pdbedit")


def _read_flags(is_clustered: bool) -> dict[str, set[str]]:
    """The account flags by name in lower case, without the accounts of machines."""
    argv = [*_pdbedit(is_clustered), "--list", "--smbpasswd-style"]
    listed = commands.run(argv, timeout_s=_TIMEOUT_S, check=False)
    if listed.status:  # Its output has hashes, so the error must not quote that.
        raise ServiceError(f"cannot list the SMB users: pdbedit has ended with status {listed.status}")
    found = re.findall(r"(?m)^([^:\n]+):.*:\[(.*)\]:", listed.output)
    return {name.lower(): set(flags) for name, flags in found if "U" in flags}


def _write_flags(name: str, flags: set[str], is_clustered: bool) -> None:
    """Replace a user's flags. Without the time of a bad password, Samba does not end a lockout by itself."""
    letters = "".join(sorted(flags & _SETTABLE))
    options = [f"--account-control=[{letters}]", "--bad-password-count-reset", f"--user={name}"]
    commands.run([*_pdbedit(is_clustered), *options], timeout_s=_TIMEOUT_S, title="pdbedit")


def _write_password(name: str, password: str) -> None:
    argv = [*_pdbedit(is_clustered=True), "--create", "--password-from-stdin", f"--user={name}"]
    commands.run(argv, timeout_s=_TIMEOUT_S, input=f"{password}\n" * 2, title="pdbedit")


def _pdbedit(is_clustered: bool) -> list[str]:
    return ["pdbedit", clustering_option(is_clustered)]

# SPDX-License-Identifier: GPL-3.0-or-later
"""A domain member's lines in resolv.conf, krb5.conf and nsswitch.conf.

Comments mark what was added, so it can be removed from a file that others have edited since. All functions
are idempotent, and raise OSError or ServiceError.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.host.files.atomic import replace_file, rewrite_file
from ctdbpy.runtime import commands

_ETC: Final = Path("/etc")
_BEGIN: Final = "# begin: ctdbctl domain join"
_END: Final = "# end: ctdbctl domain join"
_BLOCK: Final = re.compile(rf"^{_BEGIN}\r?\n.*?^{_END}\r?$\n?", re.MULTILINE | re.DOTALL)
_NSS_NOTE: Final = "# ctdbctl domain join has added winbind to"
_RESTART_TIMEOUT_S: Final = 10.0


def set_dns_servers(realm: str, servers: Sequence[str], etc: Path = _ETC) -> None:
    """Have the resolver ask these servers first. Without servers, undo that."""
    resolv_conf = etc / "resolv.conf"
    text = _BLOCK.sub("", _read(resolv_conf))
    if re.search(r"^nameserver\s+127\.0\.0\.53\b", text, re.MULTILINE):
        lines = ["[Resolve]", f"DNS={' '.join(servers)}", f"Domains=~{realm.lower()}"] if servers else []
        if _write(etc / "systemd/resolved.conf.d/ctdbpy-domain.conf", _block(lines)):
            commands.run(["systemctl", "try-restart", "systemd-resolved"], timeout_s=_RESTART_TIMEOUT_S)
    else:
        _write(resolv_conf, _block([f"nameserver {each}" for each in servers]) + text, keep_empty=True)


def set_default_realm(realm: str, etc: Path = _ETC) -> None:
    """Give Kerberos a default realm, unless it has one. With "", undo that."""
    path = etc / "krb5.conf"
    text = _BLOCK.sub("", _read(path))
    if realm and not re.search(r"^\s*default_realm\s*=", text, re.MULTILINE):
        lines = ["[libdefaults]", f"\tdefault_realm = {realm}", "\tdns_lookup_kdc = true"]
        text = _with_newline(text) + _block(lines)
    _write(path, text)


def add_winbind(etc: Path = _ETC) -> None:
    """Have the C library ask winbindd for users and groups. Raises ServiceError."""
    path = etc / "nsswitch.conf"
    # SLES has its defaults in /usr/etc, and ignores them as soon as /etc has the file.
    text = before = _read(path) or _read(etc.parent / "usr/etc/nsswitch.conf")
    for database in ("passwd", "group"):
        line = re.search(rf"^[ \t]*{database}[ \t]*:([ \t]*[^#\s])*", text, re.MULTILINE)
        note = f"{_NSS_NOTE} {database}\n"
        if line is None:
            text = f"{_with_newline(text)}{note}{database}: files winbind\n"
        elif not re.search(r"\bwinbind\b", line[0]):
            text = f"{text[: line.start()]}{note}{line[0]} winbind{text[line.end() :]}"
    if text == before:
        return
    if "authselect" in path.resolve().parts:
        # It would undo the change, and its profiles also decide how administrators log in.
        raise ServiceError(
            f"'{path}' belongs to authselect: run 'authselect select winbind' on all nodes first"
        )
    _write(path, text)


def remove_winbind(etc: Path = _ETC) -> None:
    """Undo `add_winbind`."""
    path = etc / "nsswitch.conf"
    _write(path, re.sub(rf"(?m)^{_NSS_NOTE} \w+\r?\n(?:(.*?) winbind\b)?", r"\1", _read(path)))


def _block(lines: Sequence[str]) -> str:
    return "\n".join([_BEGIN, *lines, _END, ""]) if lines else ""


def _with_newline(text: str) -> str:
    return text.removesuffix("\n") + "\n" if text else ""


def _read(path: Path) -> str:
    try:
        return path.read_bytes().decode("utf-8-sig", "surrogateescape")
    except FileNotFoundError:
        return ""


def _write(path: Path, text: str, *, keep_empty: bool = False) -> bool:
    """Returns whether the file has changed."""
    if text == _read(path):
        return False
    path, data = path.resolve(), text.encode("utf-8", "surrogateescape")
    if not data and not keep_empty:
        path.unlink()
        return True
    if not path.parent.exists():
        path.parent.mkdir(parents=True)
        path.parent.chmod(0o755)  # systemd-resolved does not run as root.
    try:
        # `rewrite_file` keeps the SELinux label, without which programs could not read the file.
        rewrite_file(path, data) if path.exists() else replace_file(path, data, 0o644)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        path.write_bytes(data)  # In a container, resolv.conf is a mount point.
    return True

# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's configuration in registry.tdb, through `net`. A change of a section is one transaction.

All functions raise ServiceError. By default they use the cluster's registry, even while this node's smb.conf
is not clustered. They work also while Samba rejects its configuration, because `net` goes on without it.

`net conf` reads and prints text in the `unix charset`, which may be unknown at such a time. `net registry`
converts its files to and from UTF-8, so it takes over where that matters.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Mapping
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import commands
from ctdbpy.servers.smb.smb_conf import SambaConfiguration, clustering_option

_KEY: Final = r"HKLM\SOFTWARE\Samba\smbconf"
#: Samba's time for a transaction grows with the square of its size.
_BATCH: Final = 40
_TIMEOUT_S: Final = 60
_PARAMETER: Final = re.compile(r'"((?:[^"\\]|\\.)*)"="(.*)"')


class Rejected(ServiceError):
    """The registry cannot have a name or a value."""


def read(*, is_clustered: bool = True) -> Mapping[str, Mapping[str, str]]:
    """The parameters of each section. "global" is always there. A section has at most one include."""
    argv = ["net", "conf", "list", clustering_option(is_clustered)]
    listed = commands.run(argv, timeout_s=_TIMEOUT_S, title="net conf list")
    try:
        return SambaConfiguration.parse(listed.stdout.decode()).sections
    except UnicodeDecodeError:
        return _export(is_clustered)


def update_section(name: str, changes: Mapping[str, str | None]) -> None:
    """Set parameters of a section. None deletes one."""
    old = read().get(name, {})
    update_sections({name: {key: value for key, value in changes.items() if value != old.get(key)}})


def update_sections(changes: Mapping[str, Mapping[str, str | None]], *, is_clustered: bool = True) -> None:
    """Create sections, or set some of their parameters. None deletes one, which has to exist.

    The names have to be those that testparm prints. `net conf` would take one process for each parameter, or
    replace whole sections.
    """
    names = [name for name, parameters in changes.items() if parameters]
    for start in range(0, len(names), _BATCH):
        lines = []
        for name in names[start : start + _BATCH]:
            lines += ["", f"[{_KEY}\\{name}]"]
            for key, value in changes[name].items():
                lines.append(f"{_quoted(key)}={'-' if value is None else _quoted(value)}")
        _import(lines, is_clustered)


def set_parameter(section: str, name: str, value: str | None) -> None:
    """Change one parameter. None deletes it."""
    if value is None:
        _net_conf("delparm", section, name)
    else:
        _net_conf("setparm", section, name, value)


def delete_section(name: str, *, is_clustered: bool = True) -> None:
    """Delete a section, and the share's own ACL."""
    try:
        _net_conf("delshare", name, is_clustered=is_clustered)
    except ServiceError:
        if name.isascii():
            raise
        # The name has other bytes in the `unix charset`.
        _import(["", f"[-{_KEY}\\{name}]"], is_clustered)


def _import(lines: list[str], is_clustered: bool) -> None:
    """Apply the lines of a .reg file in one transaction."""
    for line in lines:
        if set(line) & set("\r\n\0"):
            raise Rejected(f"cannot store {line!r}: Samba would not read it as one line")
    with tempfile.NamedTemporaryFile("w", encoding="utf-8-sig") as file:
        # Without an empty line at the end, `net` drops the last value, and reports no error.
        file.write("\n".join(["Windows Registry Editor Version 5.00", *lines, "", ""]))
        file.flush()
        argv = ["net", "registry", "import", file.name, clustering_option(is_clustered)]
        result = commands.run(argv, timeout_s=_TIMEOUT_S, check=False, title="net registry import")
    if result.status and "smb_iconv" in result.errors:
        raise Rejected("Samba cannot store it: its 'unix charset' lacks one of the characters")
    if result.status:
        raise ServiceError(f"cannot run 'net registry import': {result.failure}")


def _export(is_clustered: bool) -> dict[str, dict[str, str]]:
    """The sections, from a .reg file. Includes are no plain strings there, and are left out."""
    with tempfile.NamedTemporaryFile("r", encoding="utf-8", errors="replace") as file:
        argv = ["net", "registry", "export", _KEY, file.name, "enc=UTF-8", clustering_option(is_clustered)]
        commands.run(argv, timeout_s=_TIMEOUT_S, title="net registry export")
        lines = file.read().split("\n")
    sections: dict[str, dict[str, str]] = {"global": {}}
    section: dict[str, str] = {}
    for line in lines:
        parameter = _PARAMETER.fullmatch(line)
        if parameter:
            section[_unquoted(parameter[1])] = _unquoted(parameter[2])
        elif line.startswith(f"[{_KEY}\\"):
            section = sections.setdefault(line.removeprefix(f"[{_KEY}\\").removesuffix("]"), {})
    return sections


def _net_conf(verb: str, *arguments: str, is_clustered: bool = True) -> None:
    argv = ["net", "conf", verb, clustering_option(is_clustered), "--", *arguments]
    commands.run(argv, timeout_s=_TIMEOUT_S, title=f"net conf {verb}")


def _quoted(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def _unquoted(text: str) -> str:
    return re.sub(r"\\(.)", r"\1", text)

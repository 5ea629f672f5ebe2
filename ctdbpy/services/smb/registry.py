# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's configuration in registry.tdb, through `net`. A change of a section is one transaction.

All functions raise ServiceError. By default they use the cluster's registry, even while this node's smb.conf
is not clustered.
"""

from __future__ import annotations

import tempfile
from collections.abc import Mapping
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.services.runtime import commands
from ctdbpy.services.smb.smb_conf import SambaConfiguration, clustering_option

_KEY: Final = r"HKLM\SOFTWARE\Samba\smbconf"
#: Samba's time for a transaction grows with the square of its size.
_BATCH: Final = 40
_TIMEOUT_S: Final = 60


def read(*, is_clustered: bool = True) -> Mapping[str, Mapping[str, str]]:
    """The parameters of each section. "global" is always there. Of several includes it has only the last."""
    argv = ["net", "conf", "list", clustering_option(is_clustered)]
    return SambaConfiguration.parse(
        commands.run(argv, timeout_s=_TIMEOUT_S, title="net conf list").output
    ).sections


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
        lines = ["Windows Registry Editor Version 5.00"]
        for name in names[start : start + _BATCH]:
            lines += ["", f"[{_KEY}\\{name}]"]
            for key, value in changes[name].items():
                lines.append(f"{_quoted(key)}={'-' if value is None else _quoted(value)}")
        if bad := [line for line in lines if set(line) & set("\r\n\0")]:
            raise ServiceError(f"cannot store {bad[0]!r}: Samba would not read it as one line")
        with tempfile.NamedTemporaryFile("w", encoding="utf-8-sig") as file:
            # Without an empty line at the end, `net` drops the last value, and reports no error.
            file.write("\n".join([*lines, "", ""]))
            file.flush()
            argv = ["net", "registry", "import", file.name, clustering_option(is_clustered)]
            commands.run(argv, timeout_s=_TIMEOUT_S, title="net registry import")


def set_parameter(section: str, name: str, value: str | None) -> None:
    """Change one parameter. None deletes it."""
    if value is None:
        _net_conf("delparm", section, name)
    else:
        _net_conf("setparm", section, name, value)


def delete_section(name: str, *, is_clustered: bool = True) -> None:
    """Delete a section, and the share's own ACL."""
    _net_conf("delshare", name, is_clustered=is_clustered)


def _net_conf(verb: str, *arguments: str, is_clustered: bool = True) -> None:
    argv = ["net", "conf", verb, clustering_option(is_clustered), "--", *arguments]
    commands.run(argv, timeout_s=_TIMEOUT_S, title=f"net conf {verb}")


def _quoted(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'

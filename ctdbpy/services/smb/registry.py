# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's configuration in registry.tdb, through `net conf`. Each change is one transaction on all nodes.

All functions raise ServiceError.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Mapping
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.services.runtime import commands
from ctdbpy.services.smb.smb_conf import SambaConfiguration

_TIMEOUT_S: Final = 20


def read() -> Mapping[str, Mapping[str, str]]:
    """The parameters of each section. "global" is always there."""
    return SambaConfiguration.parse(_net_conf("list")).sections


def replace_section(name: str, parameters: Mapping[str, str]) -> None:
    """Create a section with all its parameters, or replace it."""
    _import(name, parameters.items())


def update_section(name: str, changes: Mapping[str, str | None]) -> None:
    """Set parameters of a section. None deletes one."""
    section = {**read().get(name, {}), **changes}
    # `read` has only the last of several includes.
    includes = _net_conf("getincludes", name).splitlines() if section.pop("include", None) else []
    parameters = [(key, value) for key, value in section.items() if value is not None]
    _import(name, [*parameters, *(line.partition(" = ")[::2] for line in includes)])


def _import(name: str, parameters: Iterable[tuple[str, str]]) -> None:
    lines = [f"[{name}]", *(f"{key} = {value}" for key, value in parameters)]
    for line in lines:
        if not line.isprintable() or line.endswith("\\"):
            raise ServiceError(f"cannot store {line!r}: Samba would not read it as one line")
    with tempfile.NamedTemporaryFile("w", encoding="utf-8") as file:
        file.writelines(f"{line}\n" for line in lines)
        file.flush()
        _net_conf("import", file.name, name)


def set_parameter(section: str, name: str, value: str | None) -> None:
    """Change one parameter. None deletes it."""
    if value is None:
        _net_conf("delparm", section, name)
    else:
        _net_conf("setparm", section, name, value)


def delete_section(name: str) -> None:
    """Delete a section, and the share's own ACL."""
    _net_conf("delshare", name)


def _net_conf(verb: str, *arguments: str) -> str:
    argv = ["net", "conf", verb, "--", *arguments]
    return commands.run(argv, timeout_s=_TIMEOUT_S, title=f"net conf {verb}").output

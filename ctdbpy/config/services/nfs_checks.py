# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads `NN.SERVICE.check` files in nfs-checks.d: which NFS services to check, and what to do if one fails.

Source: the head of upstream's 60.nfs.script. Newer releases also have service_stats_cmd.
"""

from __future__ import annotations

import shlex
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.files import read_text
from ctdbpy.errors import ConfigError

#: RPC services that 60.nfs can check without a command.
BUILT_IN_SERVICES: Final = ("portmapper", "status", "nfs", "mountd", "nlockmgr", "rquotad")
_FAMILIES: Final = ("tcp", "tcp6", "udp", "udp6")
_CALLOUT: Final = "CTDB_NFS_CALLOUT"


@dataclass(frozen=True, slots=True)
class NfsCheck:
    """The check of one service.

    unhealthy_after, restart_every: Numbers of failures in a row, 0 for never.
    versions: All of them have to answer. If empty, one version that the service supports is enough.
    commands: The administrator's commands by name: service_check_cmd, service_stop_cmd, service_start_cmd,
        service_debug_cmd, service_stats_cmd.
    """

    service: str
    families: tuple[str, ...] = ("tcp",)
    versions: tuple[int, ...] = ()
    unhealthy_after: int = 1
    restart_every: int = 0
    commands: tuple[tuple[str, str], ...] = ()

    def command(self, name: str) -> str:
        """The administrator's command, "" if there is none or if it calls upstream's callout."""
        text = dict(self.commands).get(f"service_{name}_cmd", "")
        return "" if _CALLOUT in text else text

    @property
    def program(self) -> str:
        """The RPC service to check: `service`, or the one that the file tells upstream's callout to check."""
        if self.service in BUILT_IN_SERVICES:
            return self.service
        words = dict(self.commands).get("service_check_cmd", "").split()
        return words[-1] if len(words) == 3 and _CALLOUT in words[0] and words[1] == "check" else ""


def list_check_files(directory: Path) -> list[Path]:
    """The check files in order, [] if the directory does not exist."""
    return sorted(directory.glob("[0-9][0-9].*.check"))


def read_check(file: Path) -> NfsCheck:
    """Read a check file. Raises ConfigError that lists all invalid lines."""
    service = file.name.split(".", 2)[1]
    check = NfsCheck(service)
    commands: list[tuple[str, str]] = []
    problems: list[str] = []
    for number, line in enumerate((read_text(file) or "").split("\n"), start=1):
        try:
            words = shlex.split(line, comments=True)
            if words:
                name, equals, value = " ".join(words).partition("=")
                check = _apply_option(check, commands, name.strip(), value.strip() if equals else None)
        except ValueError as error:
            problems.append(f"{file}:{number}: '{line.strip()}' is not valid: {error}")
    check = replace(check, commands=tuple(commands))
    if not problems and check.program not in BUILT_IN_SERVICES and not check.command("check"):
        problems.append(
            f"{file}:1: '{service}' needs a service_check_cmd, for only these are known: "
            f"{', '.join(BUILT_IN_SERVICES)}"
        )
    if problems:
        raise ConfigError("cannot load the NFS checks: " + "\n".join(problems))
    return check


def _apply_option(check: NfsCheck, commands: list[tuple[str, str]], name: str, value: str | None) -> NfsCheck:
    if value is None:
        raise ValueError("it must be NAME=VALUE")
    match name:
        case "family":
            families = tuple(value.split())
            unknown = [family for family in families if family not in _FAMILIES]
            if unknown or not families:
                raise ValueError(f"family must be of {', '.join(_FAMILIES)}")
            return replace(check, families=families)
        case "version":
            return replace(check, versions=tuple(_parse_number(word) for word in value.split()))
        case "unhealthy_after":
            return replace(check, unhealthy_after=_parse_number(value))
        case "restart_every":
            return replace(check, restart_every=_parse_number(value))
        case (
            "service_check_cmd"
            | "service_stop_cmd"
            | "service_start_cmd"
            | "service_debug_cmd"
            | "service_stats_cmd"
        ):
            if any(char.isspace() and char not in " \t" for char in value):
                raise ValueError("it has a character that only looks like a space; type the spaces again")
            commands.append((name, value))
            return check
        case _:
            raise ValueError(f"'{name}' is unknown")


def _parse_number(value: str) -> int:
    if not (value.isascii() and value.isdigit()):
        raise ValueError("it must be a whole number")
    return int(value)

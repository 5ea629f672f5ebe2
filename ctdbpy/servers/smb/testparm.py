# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks Samba's `testparm` what the configuration means. No other module runs that program.

Only Samba knows its defaults, its synonyms, and how includes and the registry combine. A clustered Samba
needs the daemon to read its registry. Health checks use `configuration_cache` instead of this module.

Functions raise CheckError if testparm cannot be started, and ServiceError if it fails or times out.
"""

from __future__ import annotations

import re
import shutil
import tempfile
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.programs import ProgramResult
from ctdbpy.runtime import commands
from ctdbpy.servers.smb.installation import main_file
from ctdbpy.servers.smb.smb_conf import SambaConfiguration

TIMEOUT_S: Final = 20
_PROGRAM: Final = "testparm"
#: Prints the configuration for people, as in a support bundle.
COMMAND_LINE: Final = f"{_PROGRAM} -s"
_ERROR_LINES_MAX: Final = 5


@dataclass(frozen=True, slots=True)
class Dump:
    """What testparm has printed.

    text: the sections. messages: its remarks, such as those about unknown parameters.
    """

    text: str
    messages: str

    @property
    def main_file(self) -> str:
        """The path of the smb.conf that testparm has loaded, or "" if it does not say."""
        found = re.search(r"(?m)^Load smb config files from (.+)$", self.messages)
        return found[1] if found else ""


def is_installed() -> bool:
    """Whether this host has the program."""
    return shutil.which(_PROGRAM) is not None


def dump(*, with_defaults: bool = True, timeout_s: float = TIMEOUT_S) -> Dump:
    """Print the configuration as it is now."""
    options = ["-v", "-s"] if with_defaults else ["-s"]
    result = _run(*options, timeout_s=timeout_s)
    return Dump(result.output, result.errors)


def read(*, timeout_s: float = TIMEOUT_S) -> SambaConfiguration:
    """The configuration as it is now, with Samba's defaults."""
    return SambaConfiguration.parse(dump(timeout_s=timeout_s).text)


def read_for_command(file: str = "") -> SambaConfiguration:
    """Like `read`, with an error that tells an administrator all that Samba objects to.

    file: is read in place of smb.conf.
    """
    arguments = ["-v", "-s"]
    if file:
        arguments.append(file)
    result = _run(*arguments, check=False)
    if result.status == 0:
        return SambaConfiguration.parse(result.output)

    path = main_file()
    if not path.exists():
        raise ServiceError(f"cannot load '{path}': it does not exist")
    # The last line is only a summary.
    lines = result.errors.strip().splitlines()[-_ERROR_LINES_MAX:]
    raise ServiceError(f"cannot load '{path}': {'; '.join(filter(None, lines))}")


def why_unloadable(*options: str) -> str:
    """Why Samba rejects its configuration as a whole, so that smbd accepts no client; "" if it loads it."""
    result = _run("-s", *options, check=False)
    if result.status <= 0:
        return ""
    lines = result.errors.strip().splitlines()[-_ERROR_LINES_MAX:]
    reasons = [line for line in lines if line and not line.startswith("Load smb config files")]
    return f"Samba cannot load its configuration: {'; '.join(reasons)}"


def read_leniently() -> SambaConfiguration:
    """As much of the configuration as testparm prints, even if it fails. That may be nothing."""
    return SambaConfiguration.parse(_run("-s", check=False).output)


def read_without_registry_shares(*, timeout_s: float = TIMEOUT_S) -> SambaConfiguration:
    """The sections of this host's own files, without defaults."""
    result = _run("-s", "--option=registry shares=no", timeout_s=timeout_s)
    return SambaConfiguration.parse(result.output)


def parameter_names() -> list[str]:
    """All parameters that this Samba knows, without their synonyms."""
    result = _run("-s", "-v", "--skip-logic-checks", "/dev/null")
    return list(SambaConfiguration.parse(result.output).sections["global"])


def would_change(name: str, value: str) -> bool:
    """Whether this value of a global parameter means something else than its present one."""
    arguments = ["-s", f"--parameter-name={name}"]
    present = _run(*arguments, check=False)
    changed = _run(*arguments, f"--option={name}={value}", check=False)
    return present.output != changed.output


def find_objection(name: str, value: str) -> str:
    """Why a share cannot have this parameter, as an error text. "" if Samba accepts it."""
    with tempfile.NamedTemporaryFile("w", encoding="utf-8") as file:
        file.write(f"[share]\npath = /\n{name} = {value}\n")
        file.flush()
        result = _run("-s", "--skip-logic-checks", file.name, check=False)
    if "found in service section" in result.errors:
        return f"cannot set {name!r} for a share: it belongs in [global]"
    if result.status:
        return f"cannot set {name!r} to {value!r}: Samba refuses that value"
    return ""


def first_share_parameter(names: Iterable[str]) -> str:
    """The first of these parameters that a section copies from [global] where it begins, or ""."""
    # Samba looks a name with a colon up in [global] only when it is used.
    asked = [name for name in names if re.fullmatch(r"[\w -]+", name, re.ASCII)]
    # testparm has its own log level, and skips that line without a word.
    asked = [name for name in asked if not re.fullmatch(r"(?i)(log|debug) *level", name)]
    if not asked:
        return ""
    with tempfile.NamedTemporaryFile("w", encoding="utf-8") as file:
        file.writelines(["[share]\n", *(f"{name} = 0\n" for name in asked)])
        file.flush()
        errors = _run("-s", "--skip-logic-checks", file.name, check=False).errors
    # Samba may refuse the value, and stop. But it reads the value only for a parameter of shares.
    others = re.findall(r'Global parameter (.+) found in|Ignoring unknown parameter "(.+)"', errors)
    excluded = {"".join(each) for each in others}
    return next((name for name in asked if name not in excluded), "")


def _run(*arguments: str, timeout_s: float = TIMEOUT_S, check: bool = True) -> ProgramResult:
    return commands.run([_PROGRAM, *arguments], timeout_s=timeout_s, check=check)

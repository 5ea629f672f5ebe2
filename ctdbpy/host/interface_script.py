# SPDX-License-Identifier: GPL-3.0-or-later
"""Warns about local customizations that do not run, because the daemon does the work of 10.interface.

Sites change that script, or replace its functions in rc.local, for example to tell a cloud provider where an
address is. The code cannot simply be run: it would add an address that is there already.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

NAME: Final = "10.interface"
#: The script is skipped in these events.
SKIPPED_EVENTS: Final = ("takeip", "releaseip", "updateip")

#: The `fingerprint` of each released version of the script, with the first release that had it.
RELEASED: Final = {
    "62c27bc5b0fda511": "ctdbpy 0.1",
    "c3c69213e0da4f17": "ctdbpy 0.2",
    "3dc88133cf7f8ca9": "ctdbpy 0.2, later builds",
    "a2d258b5f5b04f5e": "ctdbpy 0.2, last builds",
    "58f90651cb70b683": "ctdbpy 0.3",
    "4174a9829aa46093": "Samba 4.13",
    "dc58ee67bca885e1": "Samba 4.14.9",
    "eda49d4a36961fc4": "Samba 4.17",
    "436573390621aa13": "Samba 4.20.7",
    "b59deaecb8fd83f8": "Samba 4.21",
    "214821b2d733943a": "Samba 4.21.2",
    "e84cec11957c24d5": "Samba 4.21.10",
    "d9f1da98caf0cb2c": "Samba 4.22",
    "7398e107ecc02a97": "Samba 4.22.7",
    "177c5a09cdb75937": "Samba 4.23",
    "9b9355eb584ea780": "Samba 4.23.3",
    "a60b5260d897f7c1": "Samba 4.25",
}

#: The functions with which the script moves an address.
_FUNCTIONS: Final = (
    "(add_ip_to_iface|delete_ip_from_iface|ip_addr_add|ip_addr_del|kill_tcp_connections"
    "|tickle_tcp_connections|flush_route_cache)"
)
_DEFINITION: Final = re.compile(rf"\b{_FUNCTIONS}\s*\(\s*\)|\bfunction\s+{_FUNCTIONS}\b")
_REMEDY: Final = (
    "move that code to an event script of your own, such as '10.site.script' (docs/reference/events.md)"
)


def skipped_code_warnings(etc: Path, scripts: Path) -> Iterator[str]:
    """Yield a warning for each file with code that Samba's daemon would run when an address moves.

    etc: the directory with rc.local. scripts: the directory of event scripts.
    """
    script = scripts / f"{NAME}.script"
    code = _code_of(script)
    if not code:
        return
    reason = f"the daemon moves addresses itself, and leaves {NAME} out of {', '.join(SKIPPED_EVENTS)}"
    if fingerprint(script) not in RELEASED:
        yield f"'{script}' was changed, but does not run when an address moves: {reason}; {_REMEDY}"
    for hooks in (etc / "rc.local", *sorted(etc.glob("rc.local.d/*"))):
        code = _code_of(hooks)
        names = sorted({"".join(groups) for groups in _DEFINITION.findall(code)})
        if names or NAME in code:
            what = f"defines {', '.join(names)}" if names else f"has code for {NAME}"
            yield f"'{hooks}' {what}, which does not run when an address moves: {reason}; {_REMEDY}"


def fingerprint(script: Path) -> str:
    """A hash of an executable script, without its comment lines and white space."""
    return hashlib.sha256("".join(_code_of(script).split()).encode()).hexdigest()[:16]


def _code_of(path: Path) -> str:
    """The text of a shell script without its comment lines; "" if it cannot be run or read."""
    try:
        if not path.is_file() or not os.access(path, os.X_OK):
            return ""
        lines = path.read_text(encoding="utf-8", errors="replace").splitlines()
    except OSError:
        return ""
    return "\n".join(line for line in lines if not line.lstrip().startswith("#"))

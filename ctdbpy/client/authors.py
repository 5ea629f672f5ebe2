# SPDX-License-Identifier: GPL-3.0-or-later
"""Who asks for a change, and through which front end."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

#: The login uid of a process that was not started from a login.
_NO_LOGIN: Final = 2**32 - 1


@dataclass(frozen=True, slots=True)
class Author:
    """What a front end says about its user. Only root can reach a daemon, so nodes believe it.

    user: "" if it is not known. front_end: such as "ctdbctl share add" or "the web UI at 192.0.2.7".
    """

    user: str = ""
    front_end: str = ""

    @classmethod
    def from_data(cls, data: object) -> Author:
        """The author in the request for a node action. An older release sends none."""
        match data:
            case {"user": str(user), "front_end": str(front_end)}:
                return cls(user, front_end)
            case _:
                return cls()


def local_user() -> str:
    """The name of the person who runs this process, also behind sudo or su."""
    name = os.environ.get("SUDO_USER", "")
    if name not in ("", "root"):
        return name
    uid = os.getuid()
    # A kernel without auditing has no such file.
    with suppress(OSError, ValueError):
        login_uid = int(Path("/proc/self/loginuid").read_bytes())
        if login_uid != _NO_LOGIN:
            uid = login_uid
    # Only the local file is asked, because winbindd hangs while the databases are frozen.
    with suppress(OSError):
        for line in Path("/etc/passwd").read_text(encoding="utf-8", errors="replace").splitlines():
            fields = line.split(":")
            if fields[2:3] == [str(uid)]:
                return fields[0]
    return f"uid {uid}"

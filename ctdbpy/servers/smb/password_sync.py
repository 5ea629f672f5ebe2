# SPDX-License-Identifier: GPL-3.0-or-later
"""Lets users change their own SMB passwords despite Debian's smb.conf.

That file has `unix password sync = yes`, and a `passwd chat` that waits for "Enter new UNIX password:".
PAM's prompt is "New password:". So the Unix password never changes, and Samba refuses the whole request.

Source: Samba's source3/auth/pampass.c and source3/rpc_server/samr/srv_samr_chgpasswd.c.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.servers.smb.smb_conf import SambaConfiguration

PARAMETER: Final = "unix password sync"
_OUTDATED_PROMPT: Final = r"*enter\snew\s*\spassword:*"


def blocks_changes(configuration: SambaConfiguration) -> bool:
    """True for Debian's settings. A chat that the administrator has written may work, so it stays."""
    chat = configuration.value("global", "passwd chat")
    return configuration.value("global", PARAMETER) == "yes" and chat.startswith(_OUTDATED_PROMPT)

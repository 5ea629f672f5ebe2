# SPDX-License-Identifier: GPL-3.0-or-later
"""Messages to a process of Samba. It receives them at the srvid that equals its pid.

Source: docs/reference 6.8.
"""

from __future__ import annotations

import struct
from typing import Final

MSG_SHUTDOWN: Final = 0x00D
MSG_SMB_CLOSE_FILE: Final = 0x313

#: Receiver and sender, each as pid, task, pnn and unique id; then the type.
_HEADER: Final = struct.Struct("<QIIQQIIQI")
_ANY_UNIQUE_ID: Final = 2**64 - 1


def message_header(pnn: int, pid: int, message_type: int) -> bytes:
    """The start of a message to this process. The sender's pid is 0."""
    return _HEADER.pack(pid, 0, pnn, _ANY_UNIQUE_ID, 0, 0, pnn, _ANY_UNIQUE_ID, message_type)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Messages between the daemon and the fork server, in native byte order on a stream socket.

The daemon assigns each child an id. A command to start one passes the child's end of a socket pair.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final

#: Child id and a `ForkCommand`.
COMMAND: Final = struct.Struct("=QI")
#: Reply: child id and pid.
STARTED: Final = struct.Struct("=QI")


class ForkCommand(IntEnum):
    """Start a worker, a waiter or the sampler, or kill one of them."""

    WORKER = 1
    WAITER = 2
    KILL = 3
    SAMPLER = 4

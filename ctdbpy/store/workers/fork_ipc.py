# SPDX-License-Identifier: GPL-3.0-or-later
"""Messages between the daemon and the fork server, in native byte order on a stream socket.

The daemon gives each process a number. An order to start one carries its end of a socket pair.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final

#: Number of the process, and an `Order`.
ORDER: Final = struct.Struct("=QI")
#: Number of the process that was started, and its pid.
STARTED: Final = struct.Struct("=QI")


class Order(IntEnum):
    """Start a worker, start a waiter, or kill one of them."""

    WORKER = 1
    WAITER = 2
    KILL = 3

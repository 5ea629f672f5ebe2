# SPDX-License-Identifier: GPL-3.0-or-later
"""Explains the kernel's errors about connections, with their likely causes."""

from __future__ import annotations

import errno
import os
from typing import Final

_LIKELY_CAUSE: Final = {
    errno.ECONNREFUSED: "daemon not running?",
    errno.ETIMEDOUT: "host down, or is TCP {port} blocked?",
    errno.EHOSTUNREACH: "host down, or private network cut?",
    errno.ENETUNREACH: "no route: private network down here?",
    errno.EADDRNOTAVAIL: "own private address is gone",
    errno.ECONNRESET: "daemon ended, or host restarted",
    errno.EPIPE: "daemon ended",
    errno.EMFILE: "raise LimitNOFILE of the service",
}
#: The record engine reports the end of a connection by the text of its errno.
_ERRNO_BY_TEXT: Final = {os.strerror(number): number for number in errno.errorcode}


def explain_errno(number: int, port: int) -> str:
    """The name, text and likely cause of an errno, for the log."""
    name = errno.errorcode.get(number, str(number))
    cause = _LIKELY_CAUSE.get(number, "").format(port=port)
    return f"{name} {os.strerror(number)}" + (f" ({cause})" if cause else "")


def explain_close(reason: str, port: int) -> str:
    """Explain the record engine's reason for a closed connection, if it is the text of an errno."""
    number = _ERRNO_BY_TEXT.get(reason)
    return reason if number is None else explain_errno(number, port)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes the kernel's packet filter with the commands of nft(8), but without a process for each change.

Source: libnftables(3).
"""

from __future__ import annotations

import socket
from typing import Any, Final

from ctdbpy.errors import HostError

_LIBRARY: Final = "libnftables.so.1"
_NETLINK_NETFILTER: Final = 12


class Nftables:
    """The library libnftables, with a socket of its own. Raises HostError if it is missing."""

    def __init__(self) -> None:
        # Imported here because that takes a while, and it is needed only where rules are set.
        import ctypes

        try:
            library = ctypes.CDLL(_LIBRARY)
        except OSError as error:
            raise HostError(f"cannot load '{_LIBRARY}' (package libnftables1): {error}") from None
        try:
            # The library ends the whole process if it cannot have this socket.
            socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER).close()
        except OSError as error:
            raise HostError(f"cannot use nftables: {error.strerror} (kernel module nfnetlink)") from None
        library.nft_ctx_new.restype = ctypes.c_void_p
        library.nft_ctx_get_error_buffer.restype = ctypes.c_char_p
        self._library: Any = library
        context = library.nft_ctx_new(ctypes.c_uint32(0))
        if context is None:
            raise HostError("cannot start libnftables: no memory, or no netlink")
        self._context = ctypes.c_void_p(context)
        library.nft_ctx_buffer_output(self._context)
        library.nft_ctx_buffer_error(self._context)

    def close(self) -> None:
        """Close the library's socket."""
        self._library.nft_ctx_free(self._context)

    def run(self, commands: str) -> None:
        """Run all these commands, or none if one fails. Raises HostError."""
        if self._library.nft_run_cmd_from_buffer(self._context, commands.encode()):
            said = (self._library.nft_ctx_get_error_buffer(self._context) or b"").decode(errors="replace")
            raise HostError(
                f"cannot set up nftables: {said.strip().partition(chr(10))[0] or 'no reason was given'}"
            )

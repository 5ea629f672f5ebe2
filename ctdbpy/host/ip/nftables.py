# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes the kernel's packet filter with the commands of nft(8), but without a process for each change.

Source: libnftables(3); Linux' uapi headers netfilter/nfnetlink.h and netfilter/nf_tables.h.
"""

from __future__ import annotations

import struct
from functools import cache
from typing import Any, Final, NamedTuple

from ctdbpy.errors import HostError
from ctdbpy.host.ip.netlink import ACK, CREATE, Netlink, attribute

_LIBRARY: Final = "libnftables.so.1"
_NETLINK_NETFILTER: Final = 12

_NFTABLES: Final = 10
_BATCH_BEGIN: Final = 16
_BATCH_END: Final = 17
_NEW_ELEMENTS: Final = _NFTABLES << 8 | 12
_DELETE_ELEMENTS: Final = _NFTABLES << 8 | 14
_FAMILIES: Final = {"inet": 1, "arp": 3}
#: What a request begins with: family, version, and in a batch's first and last one the subsystem.
_NFGENMSG: Final = struct.Struct(">BxH")
_NESTED: Final = 0x8000
_TABLE, _SET, _ELEMENTS = 1, 2, 3
_ELEMENT = _KEY = _VALUE = 1
_TIMEOUT: Final = 4
#: Stands for the timeout in requests that are made once and sent many times.
_TIMEOUT_PLACEHOLDER: Final = b"\xff" * 8


class TimedSet(NamedTuple):
    """A set with the flag `timeout`, and the elements that it is to have."""

    family: str
    table: str
    name: str
    keys: tuple[bytes, ...]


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
            # First, because the library ends the whole process if it cannot have such a socket.
            self._netlink = Netlink(_NETLINK_NETFILTER)
        except HostError as error:
            raise HostError(f"cannot use nftables (kernel module nfnetlink): {error}") from None
        library.nft_ctx_new.restype = ctypes.c_void_p
        library.nft_ctx_get_error_buffer.restype = ctypes.c_char_p
        self._library: Any = library
        context = library.nft_ctx_new(ctypes.c_uint32(0))
        if context is None:
            self._netlink.close()
            raise HostError("cannot start libnftables: no memory, or no netlink")
        self._context = ctypes.c_void_p(context)
        library.nft_ctx_buffer_output(self._context)
        library.nft_ctx_buffer_error(self._context)

    def close(self) -> None:
        """Close the sockets."""
        self._netlink.close()
        self._library.nft_ctx_free(self._context)

    def run(self, commands: str) -> None:
        """Run all these commands, or none if one fails. Raises HostError."""
        if self._library.nft_run_cmd_from_buffer(self._context, commands.encode()):
            message = (self._library.nft_ctx_get_error_buffer(self._context) or b"").decode(errors="replace")
            raise HostError(
                f"cannot set up nftables: {message.strip().partition(chr(10))[0] or 'no reason was given'}"
            )

    def refill(self, sets: tuple[TimedSet, ...], timeout_ms: int) -> None:
        """Flush the sets and add their elements with this timeout, in one transaction. Raises HostError.

        The library is not used: it would first read the tables from the kernel, which takes several times
        as long as the change.
        """
        timeout = timeout_ms.to_bytes(8, "big")
        requests = [
            (kind, flags, body.replace(_TIMEOUT_PLACEHOLDER, timeout))
            for kind, flags, body in _refill_requests(sets)
        ]
        try:
            self._netlink.request_batch(requests)
        except OSError as error:
            raise HostError(f"cannot change a set of nftables: {error.strerror or error}") from None


@cache
def _refill_requests(sets: tuple[TimedSet, ...]) -> tuple[tuple[int, int, bytes], ...]:
    """Kind, flags and body of the requests for `refill`."""
    timeout = attribute(_TIMEOUT, _TIMEOUT_PLACEHOLDER)
    requests = [(_BATCH_BEGIN, 0, _NFGENMSG.pack(0, _NFTABLES))]
    for each in sets:
        set_header = _NFGENMSG.pack(_FAMILIES[each.family], 0)
        set_header += attribute(_TABLE, f"{each.table}\0".encode()) + attribute(
            _SET, f"{each.name}\0".encode()
        )
        keys = (attribute(_KEY | _NESTED, attribute(_VALUE, key)) for key in each.keys)
        elements = b"".join(attribute(_ELEMENT | _NESTED, key + timeout) for key in keys)
        requests.append((_DELETE_ELEMENTS, 0, set_header))
        requests.append((_NEW_ELEMENTS, CREATE, set_header + attribute(_ELEMENTS | _NESTED, elements)))
    # The kernel reports errors in order, so the last change is confirmed only if none has failed.
    kind, flags, body = requests.pop()
    return (*requests, (kind, flags | ACK, body), (_BATCH_END, 0, _NFGENMSG.pack(0, _NFTABLES)))

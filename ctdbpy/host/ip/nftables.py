# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes and lists nftables, the kernel's packet filter. `table_watch` notices what other programs change.

- `Nftables` uses libnftables, for processes that change rules often and cannot wait for a fork.
- `load` runs nft(8), for event scripts: unlike a library call, a child process can time out.
- `list_ruleset` runs nft(8) too, because listing the rules of other programs can crash it.

Source: libnftables(3); Linux' uapi headers netfilter/nfnetlink.h and netfilter/nf_tables.h.
"""

from __future__ import annotations

import ctypes
import json
import shutil
import struct
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol

from ctdbpy.errors import HostError, ProgramError
from ctdbpy.host.ip.netlink import ACK, CREATE, Netlink, attribute
from ctdbpy.programs import run_program

_COMMAND_TIMEOUT_S: Final = 5.0
_LIST_TIMEOUT_S: Final = 10.0
_LIBRARY: Final = "libnftables.so.1"
_NETLINK_NETFILTER: Final = 12

_NFTABLES: Final = 10
_BATCH_BEGIN: Final = 16
_BATCH_END: Final = 17
_NEW_ELEMENTS: Final = _NFTABLES << 8 | 12
_DELETE_ELEMENTS: Final = _NFTABLES << 8 | 14
_FAMILIES: Final = {"inet": 1, "arp": 3, "netdev": 5}
#: What a request begins with: family, version, and in a batch's first and last one the subsystem.
_NFGENMSG: Final = struct.Struct(">BxH")
_NESTED: Final = 0x8000
_TABLE, _SET, _ELEMENTS = 1, 2, 3
_ELEMENT = _KEY = _VALUE = 1
_TIMEOUT: Final = 4


class _Completed(Protocol):
    @property
    def status(self) -> int: ...


class CommandRunner(Protocol):
    """Runs a program, like `runtime.commands.run`. Its exceptions pass through to the caller."""

    def __call__(
        self, argv: Sequence[str], *, timeout_s: float, check: bool = ..., input: str = ...
    ) -> _Completed: ...


def delete_table(table: str) -> str:
    """Return commands that delete a table ("FAMILY NAME"), whether it exists or not."""
    return f"add table {table}\ndelete table {table}\n"


def delete_elements(table: str, name: str, elements: str) -> str:
    """Return commands that delete elements from a set, whether they exist or not."""
    return "".join(f"{verb} element {table} {name} {{ {elements} }}\n" for verb in ("add", "delete"))


def renew_elements(table: str, name: str, elements: str) -> str:
    """Return commands that add elements with a fresh timeout. A plain `add` would keep a running one."""
    return delete_elements(table, name, elements) + f"add element {table} {name} {{ {elements} }}\n"


def load(run: CommandRunner, commands: str | Sequence[Mapping[str, Any]]) -> None:
    """Execute commands in one transaction. They are text, or objects of libnftables-json(5)."""
    if isinstance(commands, str):
        run(["nft", "-f", "-"], timeout_s=_COMMAND_TIMEOUT_S, input=commands)
    else:
        run(["nft", "-j", "-f", "-"], timeout_s=_COMMAND_TIMEOUT_S, input=json.dumps({"nftables": commands}))


def list_ruleset(families: Collection[str], *, skip_table: str) -> list[Mapping[str, Any]]:
    """Return the JSON objects of all tables in these families; none if nft is not installed.

    Raises HostError if nft fails, and KeyError, TypeError or ValueError if its output is malformed.
    """
    if shutil.which("nft") is None:
        return []
    # One table at a time: nft 1.0.6 (Debian 12) corrupts its heap if it lists some tables together.
    tables = [each["table"] for each in _list("tables") if "table" in each]
    return [
        each
        for table in tables
        if table["name"] != skip_table and table["family"] in families
        for each in _list("table", table["family"], table["name"])
    ]


class TimedSet(NamedTuple):
    """A set with the flag `timeout`, and the elements that it is to have."""

    family: str
    table: str
    name: str
    keys: tuple[bytes, ...]


class Nftables:
    """The library libnftables, with a socket of its own. Raises HostError if it is missing."""

    def __init__(self) -> None:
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
        library.nft_ctx_get_output_buffer.restype = ctypes.c_char_p
        self._library: Any = library
        context = library.nft_ctx_new(ctypes.c_uint32(0))
        if context is None:
            self._netlink.close()
            raise HostError("cannot start libnftables: no memory, or no netlink")
        self._context = ctypes.c_void_p(context)
        library.nft_ctx_buffer_output(self._context)
        library.nft_ctx_buffer_error(self._context)

    def close(self) -> None:
        self._netlink.close()
        self._library.nft_ctx_free(self._context)

    def run(self, commands: str) -> str:
        """Run all these commands, or none if one fails. Returns their output. Raises HostError."""
        if self._library.nft_run_cmd_from_buffer(self._context, commands.encode()):
            message = (self._library.nft_ctx_get_error_buffer(self._context) or b"").decode(errors="replace")
            raise HostError(
                f"cannot set up nftables: {message.strip().partition(chr(10))[0] or 'no reason was given'}"
            )
        return bytes(self._library.nft_ctx_get_output_buffer(self._context) or b"").decode(errors="replace")

    def refill(self, sets: tuple[TimedSet, ...], timeout_ms: int) -> None:
        """Flush the sets and add their elements with this timeout, in one transaction. Raises HostError.

        The library is not used: it would first read the tables from the kernel, which takes several times
        as long as the change.
        """
        try:
            self._netlink.request_batch(_refill_requests(sets, timeout_ms))
        except OSError as error:
            raise HostError(f"cannot change a set of nftables: {error.strerror or error}") from None


def _refill_requests(sets: tuple[TimedSet, ...], timeout_ms: int) -> tuple[tuple[int, int, bytes], ...]:
    """Kind, flags and body of the requests for `refill`."""
    timeout = attribute(_TIMEOUT, timeout_ms.to_bytes(8, "big"))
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


def _list(*args: str) -> list[Mapping[str, Any]]:
    try:
        result = run_program(["nft", "-j", "list", *args], timeout_s=_LIST_TIMEOUT_S, title="nft")
    except ProgramError as error:
        raise HostError(f"cannot inspect the firewall: {error}") from error
    if result.status:
        raise HostError(
            f"cannot inspect the firewall: 'nft' exited with status {result.status}: {result.errors.strip()}"
        )
    listed: list[Mapping[str, Any]] = json.loads(result.stdout)["nftables"]
    return listed

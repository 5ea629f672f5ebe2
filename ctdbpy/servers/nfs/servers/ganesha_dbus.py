# SPDX-License-Identifier: GPL-3.0-or-later
"""Calls NFS-Ganesha's methods on the system's D-Bus.

Each wait has a timeout, because the server answers in one thread, which can hang in the storage. Releases add
fields to their replies, so the fields that have moved are found by their content.

Source: nfs-ganesha's src/support/export_mgr.c, client_mgr.c and server_stats.c, and
src/MainNFSD/nfs_admin_thread.c.
"""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import Any, Final, Self

from jeepney import (
    DBusAddress,
    DBusErrorResponse,
    HeaderFields,
    Message,
    MessageFlag,
    MessageType,
    message_bus,
    new_method_call,
)
from jeepney.bus import get_bus
from jeepney.io.blocking import DBusConnection, prep_socket

from ctdbpy.errors import ServiceError
from ctdbpy.servers.nfs.servers.counters import StateCounts
from ctdbpy.servers.nfs.servers.read_back import ServedClient, ServedExport

BUS_NAME: Final = "org.ganesha.nfsd"
TIMEOUT_S: Final = 3.0

_ADMIN: Final = DBusAddress("/org/ganesha/nfsd/admin", BUS_NAME, f"{BUS_NAME}.admin")
_CLIENTS: Final = DBusAddress("/org/ganesha/nfsd/ClientMgr", BUS_NAME, f"{BUS_NAME}.clientmgr")
_EXPORTS: Final = DBusAddress("/org/ganesha/nfsd/ExportMgr", BUS_NAME, f"{BUS_NAME}.exportmgr")
_STATISTICS: Final = _EXPORTS.with_interface(f"{BUS_NAME}.exportstats")


class CallRefused(ServiceError):
    """The server, or the bus in its place, has answered with an error. reason: the text of that error."""

    def __init__(self, method: str, reason: str) -> None:
        super().__init__(f"cannot call NFS-Ganesha's {method}: {' '.join(reason.split())}")
        self.reason = reason


class GaneshaBus:
    """A connection for one thread, as a context manager. The first call opens it.

    timeout_s: for each call. All methods raise ServiceError, which is CallRefused if there was an answer.
    """

    def __init__(self, timeout_s: float = TIMEOUT_S) -> None:
        self._timeout_s = timeout_s
        self._connection: _Connection | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        if self._connection is not None:
            self._connection.close()

    def has_server(self) -> bool:
        """Whether the server is on the bus. The bus answers that, also while the server hangs."""
        return bool(self._call(message_bus, "NameHasOwner", "s", BUS_NAME)[0])

    # -- clients -----------------------------------------------------------------------------

    def grace(self, event: int, argument: str = "") -> None:
        """Send one of the server's grace events."""
        is_done, reason, *_ = self._call(_ADMIN, "grace", "s", f"{event}:{argument}")
        if not is_done:
            raise ServiceError(f"cannot begin a grace period: NFS-Ganesha says '{reason}'")

    def purge(self, cache: str) -> None:
        """Empty a cache, such as "gids"."""
        self._call(_ADMIN, f"purge_{cache}")

    def state_counts(self) -> dict[str, StateCounts]:
        """The counters of each host. Release 4 has none."""
        found: dict[str, StateCounts] = {}
        for address, *fields in _rows(self._call(_CLIENTS, "ShowClients")):
            for each in fields:
                match each:
                    case ("Open", int(opens), "Lock", int(locks), "Delegation", int(delegations), *_):
                        counts = found.setdefault(address.removeprefix("::ffff:"), StateCounts())
                        counts.opens += opens
                        counts.locks += locks
                        counts.delegations += delegations
                    case _:
                        pass  # another field
        return found

    def v4_operations(self) -> Counter[str] | None:
        """How often each operation of NFSv4 has succeeded. None before `count_v4_operations`."""
        reply = self._call(_STATISTICS, "GetFULLV4Stats")
        if not reply[0]:
            return None
        found: Counter[str] = Counter()
        for row in _rows(reply):
            match row:
                case (str(name), int(total), int(errors), *_):
                    found[name] = total - errors
                case _:
                    break
        if not found:  # Before the first operation there is a row "None".
            raise ServiceError("cannot count reclaims: NFS-Ganesha's statistics have an unknown format")
        return found

    def count_v4_operations(self) -> None:
        """Turn those statistics on."""
        self._call(_STATISTICS, "EnableStats", "s", "v4_full")

    # -- exports -----------------------------------------------------------------------------

    def export_ids(self) -> set[int]:
        """The ids of all exports that the server has."""
        return {row[0] for row in _rows(self._call(_EXPORTS, "ShowExports"))}

    def display_export(self, export_id: int) -> ServedExport:
        """An export with its clients. This can crash the server: see `ganesha_risks.can_list_host_names`."""
        reply = self._call(_EXPORTS, "DisplayExport", "q", export_id)
        path = reply[1]
        clients = []
        for row in _rows(reply):
            match row:
                case (str(name), *_, int(uid), int(gid), int(), int(options), int(options_set)):
                    clients.append(ServedClient(name, uid, gid, options & options_set))
                case _:
                    return ServedExport(path, None)
        return ServedExport(path, tuple(clients))

    def load_export(self, file: Path, export_id: int, *, is_new: bool) -> None:
        """Have the server read one export from a file."""
        method = "AddExport" if is_new else "UpdateExport"
        self._call(_EXPORTS, method, "ss", str(file), f"EXPORT(Export_Id={export_id})")

    def remove_export(self, export_id: int) -> None:
        """Have the server stop serving an export."""
        self._call(_EXPORTS, "RemoveExport", "q", export_id)

    # -- private -----------------------------------------------------------------------------

    def _call(
        self, target: DBusAddress, method: str, signature: str | None = None, *arguments: object
    ) -> tuple[Any, ...]:
        request = new_method_call(target, method, signature, arguments)
        request.header.flags |= MessageFlag.no_auto_start
        connection = self._connect()
        try:
            reply = connection.send_and_get_reply(request, timeout=self._timeout_s)
        except (OSError, ValueError) as error:
            raise ServiceError(f"cannot call NFS-Ganesha's {method}: {self._describe(error)}") from None
        if reply.header.message_type is MessageType.error:
            reason = reply.body[0] if reply.body else reply.header.fields[HeaderFields.error_name]
            raise CallRefused(method, str(reason))
        return tuple(reply.body)

    def _connect(self) -> _Connection:
        if self._connection is None:
            try:
                self._connection = _Connection(self._timeout_s)
            except (OSError, ValueError, RuntimeError, DBusErrorResponse) as error:
                raise ServiceError(f"cannot connect to D-Bus: {self._describe(error)}") from None
        return self._connection

    def _describe(self, error: Exception) -> str:
        if isinstance(error, TimeoutError):
            return f"no answer within {self._timeout_s:g} s"
        return getattr(error, "strerror", None) or str(error)


class _Connection(DBusConnection):  # type: ignore[misc]
    """A connection to the system bus. jeepney's own would send, and wait for `Hello`, without a timeout."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        bus_socket = prep_socket(get_bus("SYSTEM"), timeout=timeout_s)
        bus_socket.settimeout(timeout_s)
        try:
            super().__init__(bus_socket)
        except BaseException:
            bus_socket.close()
            raise

    def receive(self, *, timeout: float | None = None) -> Message:
        return super().receive(timeout=self._timeout_s if timeout is None else timeout)


def _rows(reply: tuple[Any, ...]) -> list[Any]:
    """The array in a reply."""
    return next((each for each in reply if isinstance(each, list)), [])

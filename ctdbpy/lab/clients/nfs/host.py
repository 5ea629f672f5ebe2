# SPDX-License-Identifier: GPL-3.0-or-later
"""An NFS client's machine: its own address on a client host of the lab, a name, and a status monitor."""

from __future__ import annotations

import itertools
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final, Self

from ctdbpy.errors import LabError
from ctdbpy.lab.clients.nfs.callbacks import CallbackServer, Notice
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.namespaces import kernel

_OWN_NETWORK: Final = "/proc/thread-self/ns/net"
#: The last bytes of addresses that no host of a stack has.
_OCTETS: Final = itertools.cycle([*range(56, 101), *range(160, 200)])
_serial = itertools.count(1)


class UnmountedError(LabError):
    """The mount or its machine was closed while a call waited."""


class NfsHost:
    """One machine, which can have several mounts. Any thread may use it, in any network.

    `address` is added to `host`, and may be one of IPv6. A call that has waited for `patience_s` raises
    `LabError`. `names` is the machine's DNS: the addresses of each name. `notices`: all that it has got.
    """

    def __init__(
        self, lab: Lab, host: str = "c0", *, address: str = "", name: str = "", patience_s: float = 400.0
    ) -> None:
        self.address = address or f"10.78.0.{next(_OCTETS)}"
        self.name = name or f"client{next(_serial):04}"
        #: Tells the boots of one machine apart, for NFSv4 servers.
        self.verifier = os.urandom(8)
        self.names: dict[str, list[str]] = {}
        self.notices: list[Notice] = []
        self.notice_handlers: list[Callable[[Notice], None]] = []
        #: What `close` does.
        self.cleanup = ExitStack()
        self._patience_s = patience_s
        suffix = "64 nodad" if ":" in self.address else "24"
        lab.shell(host, f"ip address replace {self.address}/{suffix} dev pub0")
        with lab.network(host):
            self.cleanup.callback(CallbackServer(self.address, self._on_notice).close)
            self._namespace = os.open(_OWN_NETWORK, os.O_RDONLY)
            self.cleanup.callback(os.close, self._namespace)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Vanish without unlocking or unmounting, as in a crash."""
        self.cleanup.close()

    @contextmanager
    def network(self) -> Iterator[None]:
        """Within the block, new sockets of the calling thread are in the machine's network."""
        with open(_OWN_NETWORK, "rb") as before:
            kernel.enter_network(self._namespace)
            try:
                yield
            finally:
                kernel.enter_network(before.fileno())

    def attempts(self, subject: str, interval_s: float, closed: threading.Event) -> Iterator[None]:
        """Yield at once, and then once in each interval. Ends only with `UnmountedError` or `LabError`."""
        began_s = next_s = time.monotonic()
        while not closed.wait(max(0.0, next_s - time.monotonic())):
            if time.monotonic() - began_s > self._patience_s:
                raise LabError(f"cannot wait longer for {subject}: no success in {self._patience_s:g} s")
            next_s = time.monotonic() + interval_s
            yield
        raise UnmountedError(f"cannot wait for {subject}: it is not mounted any more")

    def is_about(self, notice: Notice, server: str) -> bool:
        """Return whether rpc.statd would apply a notice to a server: by its name, or by its sender."""

        def resolve(name: str) -> set[str]:
            return {name.lower(), *self.names.get(name.lower(), ())}

        return bool(resolve(server) & {notice.sender, *resolve(notice.name)})

    def _on_notice(self, notice: Notice) -> None:
        self.notices.append(notice)
        for handler in self.notice_handlers:
            handler(notice)

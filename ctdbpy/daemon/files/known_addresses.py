# SPDX-License-Identifier: GPL-3.0-or-later
"""The public addresses of this node's last run, on disk.

A daemon that starts removes its public addresses from the host, because a killed one may have left them. An
address that was not public in the last run cannot be such a leftover: it is the host's own.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from ctdbpy.config.configuration import Configuration
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.schema.public_addresses import ConfiguredAddress
from ctdbpy.config.validation.plausibility import static_address_conflicts
from ctdbpy.errors import HostError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.store.databases import has_health_database

_MODE: Final = 0o644


class KnownAddresses:
    """This node's file. Without one, as after a run of ctdbd, any public address may be a leftover."""

    def __init__(self, configuration: Configuration, pnn: int) -> None:
        self._configuration = configuration
        self._path = configuration.paths.state / f"public_addresses.{pnn}"
        self._known = {each.address for each in configuration.public_addresses}

    def check_and_save(self) -> None:
        """Record the addresses of this run. Raises HostError if the host would lose one of its own."""
        previous: set[str] | None
        try:
            previous = set(self._path.read_text(errors="replace").split())
        except OSError:
            # If no daemon has ever run here, none has left an address.
            previous = None if has_health_database(self._path.parent) else set()
        if previous is not None and (errors := static_address_conflicts(self._configuration, previous)):
            raise HostError(f"cannot start: {errors[0]}")
        if previous != self._known or not self._path.exists():
            self._write()

    def add(self, addresses: Iterable[ConfiguredAddress]) -> None:
        """Record addresses that the node is about to use. Waits for the disk."""
        # One that is on the host already is the host's own, and the node refuses it.
        if new := {
            each for each in {one.address for one in addresses} - self._known if not is_local_address(each)
        }:
            self._known |= new
            self._write()

    def _write(self) -> None:
        try:
            replace_file(self._path, "".join(f"{each}\n" for each in sorted(self._known)).encode(), _MODE)
        except OSError:
            # An outdated list could keep the next daemon from starting.
            with suppress(OSError):
                self._path.unlink()

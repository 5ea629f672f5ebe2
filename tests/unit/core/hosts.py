# SPDX-License-Identifier: GPL-3.0-or-later
"""A host made of dictionaries, which changes its addresses at once."""

from __future__ import annotations

from ctdbpy.core.effects import AddAddress, RemoveAddress
from ctdbpy.core.inputs import AddressDone, HostAddress, Input, InterfacesChanged, LinkState


class FakeHost:
    """Interfaces, whether they are up, and the addresses on them. Addresses in `refusing` cannot be added."""

    def __init__(self) -> None:
        self.links = {"eth0": True, "eth1": True}
        self.carried: dict[str, tuple[int, str]] = {}
        #: The host answers for none of its addresses.
        self.is_silent = False
        self.has_busy_client = False
        self.refusing: set[str] = set()
        #: Addresses that cannot be removed.
        self.stuck: set[str] = set()
        #: While this is true, changes wait.
        self.is_held = False
        self.held: list[AddAddress | RemoveAddress] = []

    def take(self, deed: AddAddress | RemoveAddress) -> list[Input]:
        """Make this change, unless changes are held back."""
        if self.is_held:
            self.held.append(deed)
            return []
        return self.do(deed)

    def release(self) -> list[Input]:
        """Make the changes that were held back."""
        self.is_held = False
        held, self.held = self.held, []
        return [happened for deed in held for happened in self.do(deed)]

    def do(self, deed: AddAddress | RemoveAddress) -> list[Input]:
        """The inputs that follow from a change."""
        match deed:
            case AddAddress(deed_id, address, prefix, interface):
                if address in self.refusing:
                    return [AddressDone(deed_id, "the kernel refuses")]
                self.carried[address] = (prefix, interface)
            case RemoveAddress(deed_id, address):
                if address in self.stuck:
                    return [AddressDone(deed_id, "the kernel keeps it")]
                self.carried.pop(address, None)
        return [AddressDone(deed.operation_id), self.seen()]

    def seen(self) -> InterfacesChanged:
        """The host as it is now."""
        links = tuple(LinkState(name, is_up) for name, is_up in self.links.items())
        carried = self.carried.items()
        return InterfacesChanged(
            links, tuple(HostAddress(each, prefix, name) for each, (prefix, name) in carried)
        )

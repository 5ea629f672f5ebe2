# SPDX-License-Identifier: GPL-3.0-or-later
"""Drops packets by XFRM policies, which stay in force when a firewall flushes nftables.

These are the policies of IPsec, but only with the action `block`. So they encrypt nothing, and admit nothing
that the host's own policies forbid. The kernel checks them after nftables, and a packet passes if a rule has
set a certain bit of its mark. Without that rule, the policy fails closed.

The policies expire unless they are renewed: an earlier release would not remove those of a killed process.

Source: docs/decisions/039; ip-xfrm(8); Linux' uapi header xfrm.h.
"""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from typing import Final, NamedTuple

from ctdbpy.errors import HostError
from ctdbpy.host.ip.netlink import Netlink, attribute, parse_attributes

#: The bit that exempts a packet, for each user of this module. No rule sets the first.
SILENCE_BIT: Final = 0x8000_0000
BLOCKED_PORTS_BIT: Final = 0x2000_0000
LOCK_ROUTING_BIT: Final = 0x1000_0000
FORWARDING_BIT: Final = 0x0800_0000

IN: Final = 0
OUT: Final = 1
#: These stand for all addresses of IPv4 and of IPv6.
ANY_ADDRESS: Final = (bytes(4), bytes(16))

#: Renew the policies after this fraction of their lifetime.
_RENEW_FRACTION: Final = 1 / 3

_NETLINK_XFRM: Final = 6
_DELETE_POLICY: Final = 0x14
_GET_POLICY: Final = 0x15
_UPDATE_POLICY: Final = 0x19
_XFRMA_MARK: Final = 21
_ACTION_BLOCK: Final = 1
#: xfrm_selector: destination, source, destination port with its mask, family, both prefixes, protocol.
_SELECTOR: Final = struct.Struct("=16s16sHH4xHBBB11x")
#: xfrm_userpolicy_info: selector, lifetime in seconds, direction, action.
_POLICY: Final = struct.Struct("=56s40xQ56xBB6x")
#: xfrm_userpolicy_id: selector, direction.
_POLICY_ID: Final = struct.Struct("=56s4xB3x")
#: xfrm_mark: value, mask.
_MARK: Final = struct.Struct("=II")


class Flow(NamedTuple):
    """The packets to or from an address of this host. port: their destination. 0 matches all."""

    direction: int
    address: bytes
    protocol: int = 0
    port: int = 0


def flows_to_port(addresses: Iterable[bytes], port: int) -> set[Flow]:
    """Return the flows that arrive at a port of these addresses, by TCP and UDP."""
    protocols = (socket.IPPROTO_TCP, socket.IPPROTO_UDP)
    return {Flow(IN, address, protocol, port) for address in addresses for protocol in protocols}


class BlockPolicies:
    """Blocks flows, except for packets with `bit` in their mark. Call `renew` at `deadline_s`.

    A host without XFRM has to serve all the same, so errors only go to `warn`.
    """

    def __init__(self, bit: int, lifetime_s: int, warn: Callable[[str], None]) -> None:
        self._mark = _MARK.pack(0, bit)
        self._lifetime_s = lifetime_s
        self._warn = warn
        self._has_failed = False
        self.flows: frozenset[Flow] = frozenset()
        #: By the monotonic clock; None if nothing is blocked.
        self.deadline_s: float | None = None

    def adopt(self, is_own: Callable[[Flow], bool] = lambda _flow: True) -> None:
        """Take over the policies that an earlier process has left, so that `replace` can remove them."""
        with suppress(HostError, OSError), closing(Netlink(_NETLINK_XFRM)) as kernel:
            for _kind, body in kernel.dump(_GET_POLICY, b""):
                selector, _lifetime_s, direction, action = _POLICY.unpack_from(body)
                mark = dict(parse_attributes(body, _POLICY.size)).get(_XFRMA_MARK)
                flow = _parse_flow(selector, direction)
                if action == _ACTION_BLOCK and mark == self._mark and is_own(flow):
                    self.flows |= {flow}
                    self.deadline_s = time.monotonic()

    def replace(self, flows: Iterable[Flow]) -> None:
        """Block exactly these flows."""
        wanted, now_s = frozenset(flows), time.monotonic()
        is_due = self.deadline_s is not None and now_s >= self.deadline_s
        if wanted == self.flows and not is_due:
            return
        try:
            self._change(wanted, self.flows - wanted)
        except (HostError, OSError) as error:
            if not self._has_failed:
                self._warn(
                    f"cannot set XFRM policies (kernel module xfrm_user): {error}; "
                    "blocked packets may pass for a moment when the firewall is reloaded"
                )
            self._has_failed = True
        else:
            self._has_failed = False
        self.flows = wanted
        self.deadline_s = now_s + self._lifetime_s * _RENEW_FRACTION if wanted else None

    def renew(self) -> None:
        """Extend the lifetime of the policies, if that is due."""
        self.replace(self.flows)

    def _change(self, blocked: Iterable[Flow], unblocked: Iterable[Flow]) -> None:
        mark = attribute(_XFRMA_MARK, self._mark)
        with closing(Netlink(_NETLINK_XFRM)) as kernel:
            try:
                for flow in blocked:
                    policy = _POLICY.pack(_selector(flow), self._lifetime_s, flow.direction, _ACTION_BLOCK)
                    kernel.request(_UPDATE_POLICY, 0, policy + mark)
            finally:
                for flow in unblocked:
                    policy_id = _POLICY_ID.pack(_selector(flow), flow.direction)
                    with suppress(FileNotFoundError):  # It has expired.
                        kernel.request(_DELETE_POLICY, 0, policy_id + mark)


def _selector(flow: Flow) -> bytes:
    family = socket.AF_INET if len(flow.address) == 4 else socket.AF_INET6
    prefix = 0 if flow.address in ANY_ADDRESS else 8 * len(flow.address)
    port, port_mask = socket.htons(flow.port), 0xFFFF if flow.port else 0
    if flow.direction == IN:
        return _SELECTOR.pack(flow.address, b"", port, port_mask, family, prefix, 0, flow.protocol)
    return _SELECTOR.pack(b"", flow.address, port, port_mask, family, 0, prefix, flow.protocol)


def _parse_flow(selector: bytes, direction: int) -> Flow:
    destination, source, port, _port_mask, family, *_prefixes, protocol = _SELECTOR.unpack(selector)
    address = destination if direction == IN else source
    length = 4 if family == socket.AF_INET else 16
    return Flow(direction, address[:length], protocol, socket.ntohs(port))

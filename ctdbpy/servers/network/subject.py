# SPDX-License-Identifier: GPL-3.0-or-later
"""Routing beside the public addresses: the NAT gateway, LVS, and policy routing."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Job, Service, lazy_import

if TYPE_CHECKING:
    from ctdbpy.servers.network import lvs, natgw, policy_routing
else:
    lvs, natgw, policy_routing = lazy_import("ctdbpy.servers.network", "lvs", "natgw", "policy_routing")


NATGW_SERVICE: Final = Service("natgw", lambda: natgw.run)
LVS_SERVICE: Final = Service("lvs", lambda: lvs.run)
POLICY_ROUTING_SERVICE: Final = Service("policy_routing", lambda: policy_routing.run)

#: Its arguments are the address, the device that has it, and the interface at which to listen.
WATCH_ADDRESS: Final = Job("watch-address", lambda: natgw.watch_address, timeout_s=None, is_essential=True)

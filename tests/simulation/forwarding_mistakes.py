# SPDX-License-Identifier: GPL-3.0-or-later
"""Deliberate mistakes in connection draining: each function puts one in place of the right code."""

from __future__ import annotations

import pytest

from ctdbpy.core.failover.addresses import LocalAddresses
from ctdbpy.core.failover.connections import TickleLists
from ctdbpy.core.failover.destinations import Destinations
from ctdbpy.core.failover.forwarding.backend import Backend
from ctdbpy.core.failover.forwarding.forwarder import Forwarder
from ctdbpy.core.failover.forwarding.idle_clients import IdleClients
from ctdbpy.core.failover.silence import AddressSilence
from ctdbpy.core.failover.table import AddressEntry
from ctdbpy.sim.smb.hosts import SmbHost
from ctdbpy.wire.constants import NodeFlag


def _nothing(*_arguments: object) -> None:
    pass


def a_backend_answers_arp(patch: pytest.MonkeyPatch) -> None:
    right = SmbHost._keep

    def keep(self, address):
        error = right(self, address)
        self.assigned[address] = 24
        return error

    patch.setattr(SmbHost, "_keep", keep)


def only_the_first_forwarder_gets_the_list(patch: pytest.MonkeyPatch) -> None:
    def audience(self):
        probed = (each.kept.probed for each in self._table.kept.values())
        return tuple(sorted(set().union(*probed) & self._state.linked))

    patch.setattr(Backend, "_audience", audience)


def a_backend_that_was_left_out_keeps_its_clients(patch: pytest.MonkeyPatch) -> None:
    def drop_all(self, _reason):
        for entry in list(self.table.local.values()):
            self.drop(entry)

    patch.setattr(LocalAddresses, "drop_all", drop_all)
    patch.setattr(LocalAddresses, "validate", _nothing)
    patch.setattr("ctdbpy.core.failover.smbd_sessions._kill", _nothing)
    # Otherwise the forwarder resets the clients before the backend is back.
    a_lost_backend_is_not_forgotten(patch)


def kept_clients_are_not_silenced(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(AddressSilence, "_pids_to_pause", lambda _self: ())
    right = SmbHost.can_send
    patch.setattr(
        SmbHost,
        "can_send",
        lambda self, address: right(self, address) or (address in self.kept and self.is_on_network),
    )


def rules_outlast_the_lease(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(SmbHost, "_forward", lambda self, *key: self._network.hosts[self.rules[key]])


def open_files_do_not_count(patch: pytest.MonkeyPatch) -> None:
    async def find_busy(_self):
        return frozenset()

    patch.setattr(IdleClients, "_find_busy", find_busy)


def the_list_of_open_files_may_be_outdated(patch: pytest.MonkeyPatch) -> None:
    right = IdleClients._reset

    async def reset(self, groups, idle_since_s):
        await right(self, groups, self._state.now_s if idle_since_s > 0 else idle_since_s)

    patch.setattr(IdleClients, "_reset", reset)


def a_backend_judges_its_health_alone(patch: pytest.MonkeyPatch) -> None:
    right = Backend._why_cut

    def why_cut(self, entry):
        return "it is unhealthy" if self._state.own.flags & NodeFlag.UNHEALTHY else right(self, entry)

    patch.setattr(Backend, "_why_cut", why_cut)


def the_leader_ignores_backends(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Destinations, "_troubled_backends", lambda *_arguments: [])


def a_lost_backend_is_not_forgotten(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Forwarder, "_is_gone", lambda *_arguments: False)


def the_clients_of_a_lost_backend_get_no_tickle(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Forwarder, "_wake_clients", _nothing)


def a_failed_probe_counts_as_passed(patch: pytest.MonkeyPatch) -> None:
    async def probe(*_arguments):
        return ""

    patch.setattr(Backend, "_probe", probe)


def forwarded_connections_are_not_listed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(AddressEntry, "is_kept", lambda *_arguments: False)
    patch.setattr(TickleLists, "_repeat_kept", _nothing)


def clients_without_connections_stay_kept(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(IdleClients, "reconcile", _nothing)

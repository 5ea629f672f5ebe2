# SPDX-License-Identifier: GPL-3.0-or-later
"""What `ip move` and `ip distribute` say about SMB clients, and when. The cluster is a fake."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from ctdbpy.admin.commands import addresses, auditing, forwarded
from ctdbpy.admin.commands.answers import Holder
from ctdbpy.admin.commands.forwarded import ForwardedClients
from ctdbpy.maintenance import holders
from ctdbpy.wire.addresses import PublicIp, SockAddr
from ctdbpy.wire.forwarding import KeptClients

ADDRESS, OTHER, CLIENT = "192.0.2.1", "192.0.2.2", "192.0.2.99"
FIELDS = ("/fs/locked", "docs", "anna", CLIENT, 0, ADDRESS, ("lock",))
LOCKED = Holder(*FIELDS)


class Site:
    """Node 0 has both addresses, and the client. `steps` are the warnings and the moves, in their order."""

    def __init__(self, monkeypatch):
        self.pnn, self.stays, self.problem, self.obstacle, self.steps = 0, [], "", "", []
        self.cluster = Mock(announce=self.steps.append, take_over=self._move)
        self.cluster.nodes.return_value = [SimpleNamespace(pnn=pnn, flags=0) for pnn in range(2)]
        self.cluster.connection.try_ask.return_value = 0
        replacements = {
            "resolve_node": lambda _connection, node: node,
            "list_": lambda _: addresses.AddressList(
                (addresses.Address(ADDRESS, self.pnn), addresses.Address(OTHER, 0))
            ),
            "why_not_kept": lambda *_: self.obstacle,
            "kept_by_node": lambda *_: {0: KeptClients(problem=self.problem)},
            "short_timeout_s": lambda _: 1,
            "is_paused": lambda _: False,
            "reasons_of": lambda _: None,
        }
        for name, function in replacements.items():
            monkeypatch.setattr(addresses, name, function)
        monkeypatch.setattr(addresses.addresses, "addresses_of", lambda *_: [PublicIp(0, SockAddr(ADDRESS))])
        monkeypatch.setattr(addresses.addresses, "move", self._move)
        monkeypatch.setattr(
            holders, "before_move", lambda *_: holders.HeldFiles((holders.HeldFile(*FIELDS),), 1)
        )
        monkeypatch.setattr(forwarded, "collect", lambda _: self.stays)
        monkeypatch.setattr(forwarded, "cut", lambda *_: self.stays.clear())
        self.recorded = []
        monkeypatch.setattr(auditing, "submit", lambda _, changes, wait_s: self.recorded.extend(changes))

    def _move(self, *_arguments, keeps_clients=True):
        self.steps.append("moved")
        self.pnn = 1
        if keeps_clients and not self.problem:
            self.stays.append(ForwardedClients(ADDRESS, 0, (CLIENT,)))
        return self.problem

    def move(self, **options):
        return addresses.move(self.cluster, address=ADDRESS, node=1, **options)

    def distribute(self):
        return addresses.distribute(self.cluster)


@pytest.fixture
def site(monkeypatch):
    return Site(monkeypatch)


@pytest.mark.parametrize("command", [Site.move, Site.distribute])
def test_clients_that_stay_are_counted_without_a_warning(site, command):
    answer = command(site)
    assert "1 SMB client stays on node 0" in answer.done
    assert (answer.warning, answer.holders, site.steps) == (None, (), ["moved"])
    assert [each.reason for each in site.recorded] == [answer.done]


@pytest.mark.parametrize("command", [Site.move, Site.distribute])
def test_clients_that_could_not_stay_are_named_with_the_reason(site, command):
    site.problem = "a probe has failed"
    answer = command(site)
    assert "a probe has failed" in answer.warning and "/fs/locked" in answer.warning
    assert answer.holders == (LOCKED,) and "stays" not in answer.done


@pytest.mark.parametrize("now", [False, True])
def test_a_move_that_is_known_to_cut_names_the_locks_first_and_once(site, now):
    site.problem = site.obstacle = "ConnectionDraining is 0"
    answer = site.move(now=now)
    assert "/fs/locked" in site.steps[0] and site.steps[1:] == ["moved"]
    assert (answer.warning, answer.holders) == (None, (LOCKED,))


def test_the_api_gets_the_warning_in_the_answer(site):
    site.cluster.announce = None
    assert "/fs/locked" in site.move(now=True).warning

# SPDX-License-Identifier: GPL-3.0-or-later
"""A client that waits for an answer learns that its connection is gone, whatever becomes of its address.

The client is smbclient, which waits for changes of a folder. It sends nothing, and has no timeout.
"""

from __future__ import annotations

import time

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import PASSWORD

pytestmark = pytest.mark.timeout(600)

#: Windows gives up after 60 s.
LIMIT_S = 50


class Watcher:
    """smbclient on the client host. When its connection ends, it tries once to connect again."""

    def __init__(self, bed, address):
        self._log = bed.lab.path("c0", f"/tmp/watcher-{address}-{time.monotonic_ns()}")
        script = f"""
            stdbuf -oL smbclient //{address}/{bed.share} -U {bed.user}%{PASSWORD} -c 'notify /'
            ping -c1 -W1 {address} >/dev/null && echo ended: served || echo ended: unserved
        """
        bed.lab.spawn("c0", ["sh", "-c", script], self._log)

        def sees_changes():
            bed.lab.shell(
                "n0", f"smbclient //{address}/{bed.share} -U {bed.user}%{PASSWORD} -c 'mkdir a; rmdir a'"
            )
            return "0001 a" in self._log.read_text()

        wait_until("the client watches", sees_changes, timeout_s=LIMIT_S)

    def wait_for_end(self):
        """Returns whether a host had the address when the client learnt of the end."""
        wait_until("the client has noticed", lambda: "ended: " in self._log.read_text(), timeout_s=LIMIT_S)
        return "ended: served" in self._log.read_text()


@pytest.fixture
def bed(request):
    with Bed(getattr(request, "param", 3), ["smb"]) as bed:
        yield bed


def leave_all_addresses_to(bed, host):
    for other in bed.nodes:
        if other != host:
            bed.cluster.tool(other, "disable")
    wait_until("it has all", lambda: bed.holders()[host] == bed.addresses, timeout_s=LIMIT_S)


@pytest.mark.release
@pytest.mark.parametrize("bed", [1, 3], indirect=True)
def test_after_a_restart_of_all_daemons_clients_are_reset_when_they_can_connect_again(bed):
    watchers = [Watcher(bed, address) for address in bed.addresses]
    bed.on_all_nodes(bed.restart_daemon)
    were_served = [each.wait_for_end() for each in watchers]
    # Of several nodes, one may have begun to hand its address over, and closed its connections for that.
    assert were_served == [True] or len(watchers) > 1


@pytest.mark.long
def test_clients_are_reset_although_all_daemons_stay_away(bed):
    watchers = [Watcher(bed, address) for address in bed.addresses]
    bed.on_all_nodes(bed.stop_daemon)
    for each in watchers:
        each.wait_for_end()
    for host in bed.nodes:
        bed.lab.wait_for(host, "! pgrep -f 'helpers[.]address_helper'", timeout_s=LIMIT_S)


@pytest.mark.long
def test_clients_are_reset_although_all_nodes_are_stopped(bed):
    leave_all_addresses_to(bed, "n0")
    watcher = Watcher(bed, bed.addresses[0])
    bed.cluster.tool("n0", "stop")
    assert not watcher.wait_for_end()


@pytest.mark.long
def test_a_client_is_reset_although_the_successor_dies_during_the_hand_over(bed):
    bed.cluster.tool("n2", "disable")
    wait_until("it has none", lambda: not bed.holders()["n2"], timeout_s=LIMIT_S)
    watcher = Watcher(bed, bed.holders()["n0"][0])
    bed.lab.cut("n1", "public", manner="silent")
    bed.stop_daemon("n0")
    bed.lab.power_off("n1")
    assert not watcher.wait_for_end()


@pytest.mark.long
def test_a_node_that_takes_its_own_address_after_a_power_loss_resets_its_earlier_clients(bed):
    leave_all_addresses_to(bed, "n2")
    watcher = Watcher(bed, bed.addresses[0])
    bed.lab.power_off("n2")
    bed.boot("n2")
    assert watcher.wait_for_end()


@pytest.mark.long
def test_a_client_that_was_cut_off_during_the_failover_is_reset_afterwards(bed):
    (address,) = bed.holders()["n2"]
    watcher = Watcher(bed, address)
    bed.lab.cut("c0", "public", manner="silent")
    bed.lab.power_off("n2")
    wait_until("another node has the address", lambda: bed.host_of(address), timeout_s=LIMIT_S)
    # The first tickles take 2.2 s, and the kernel keeps each for 3 s while it asks for the client's card.
    time.sleep(8)
    bed.lab.mend("c0")
    assert watcher.wait_for_end()

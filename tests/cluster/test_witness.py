# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's witness service tells registered clients of every move of their address."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from ctdbpy.lab.clients.witness import WitnessClient, WitnessNotification
from tests.cluster.transparent import address_of, assert_locked_and_close, client_of, open_locked, smb_bed

# The first run downloads a Debian, and builds the package for it.
pytestmark = pytest.mark.timeout(2400)


def registered(bed, address):
    name = bed.lab.shell("n2", "testparm -s --parameter-name 'netbios name' 2>/dev/null").strip()
    return closing(WitnessClient(bed.lab.address("n2"), address, name))


def assert_told_of_move(client, address):
    assert client.wait() == WitnessNotification("unavailable", address)
    while (notice := client.wait()).kind != "available":
        pass
    assert notice.address == address


@pytest.mark.long
def test_a_drain_moves_a_client_first_and_a_power_loss_is_announced():
    with smb_bed() as bed, ThreadPoolExecutor(1) as pool:
        with client_of(bed, "n0") as holder, registered(bed, holder.address) as client:
            handles = open_locked(holder, 1)
            # Without capabilities, as the API's systemd unit runs a drain.
            drain = "setpriv --bounding-set=-all --no-new-privs ctdbctl node drain --yes"
            drained = pool.submit(bed.lab.shell, "n0", drain)
            notice = client.wait()
            assert notice.kind == "move" and notice.address in set(bed.addresses) - {holder.address}
            holder.write(handles[0], b"the old connection still works")
            holder.address = notice.address
            holder.reconnect()
            holder.reclaim(handles[0])
            drained.result()
            assert_locked_and_close(holder, handles)
        bed.lab.shell("n0", "ctdbctl node resume")
        bed.wait_serving()
        with registered(bed, address := address_of(bed, "n1")) as client:
            bed.lab.power_off("n1")
            assert_told_of_move(client, address)


@pytest.mark.long
def test_the_service_does_not_hang_if_clients_register_during_takeover_runs():
    is_over = threading.Event()

    def register():
        while not is_over.is_set():
            with registered(bed, address):
                pass

    with smb_bed() as bed, ThreadPoolExecutor() as pool:
        address = address_of(bed, "n0")
        with registered(bed, address) as client:
            others = [pool.submit(register) for _ in range(3)]
            try:
                bed.lab.shell("n0", "seq 100 | xargs -P3 -I. ctdb ipreallocate", timeout_s=600)
            finally:
                is_over.set()
            assert [each.exception() for each in others] == [None] * 3
            bed.lab.shell("n0", f"ctdb moveip {address} 1")
            assert_told_of_move(client, address)
        assert "Discarding mismatched" not in bed.lab.shell("n2", "cat /var/log/samba/log.rpcd_witness")


@pytest.mark.long
@pytest.mark.parametrize("process", ["rpcd_witness", "samba-dcerpcd"])
def test_a_process_that_hangs_is_replaced(process):
    with smb_bed() as bed:
        address = address_of(bed, "n0")
        with registered(bed, address):
            pid = bed.lab.shell("n2", f"pgrep -ox {process}").strip()
            bed.lab.shell("n2", f"kill -STOP {pid}")
            bed.lab.wait_for("n2", f"! kill -0 {pid} && ss -Hltn sport = 135 | grep .")
        with registered(bed, address) as client:
            bed.lab.shell("n0", "ctdb disable")
            assert_told_of_move(client, address)

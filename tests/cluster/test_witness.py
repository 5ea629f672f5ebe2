# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's witness service tells registered clients of every move of their address."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from ctdbpy.lab.clients.witness import WitnessClient, WitnessNotification
from tests.cluster.transparent import address_of, assert_locked_and_close, client_of, nas, open_locked

# The first run downloads a Debian, and builds the package for it.
pytestmark = pytest.mark.timeout(2400)


def registered(stack, address):
    return closing(WitnessClient(stack.lab.address("n2"), address))


def assert_told_of_move(client, address):
    assert client.wait() == WitnessNotification("unavailable", address)
    while (notice := client.wait()).kind != "available":
        pass
    assert notice.address == address


@pytest.mark.release
def test_a_drain_moves_a_client_first_and_a_power_loss_is_announced():
    with nas() as stack, ThreadPoolExecutor(1) as pool:
        with client_of(stack, "n0") as holder, registered(stack, holder.address) as client:
            handles = open_locked(holder, 1)
            # Without capabilities, as the API's systemd unit runs a drain.
            drain = "setpriv --bounding-set=-all --no-new-privs ctdbctl node drain --yes"
            drained = pool.submit(stack.lab.shell, "n0", drain)
            notice = client.wait()
            assert notice.kind == "move" and notice.address in set(stack.addresses) - {holder.address}
            holder.write(handles[0], b"the old connection still works")
            holder.address = notice.address
            holder.reconnect()
            holder.reclaim(handles[0])
            drained.result()
            assert_locked_and_close(holder, handles)
        stack.lab.shell("n0", "ctdbctl node resume")
        stack.wait_serving()
        with registered(stack, address := address_of(stack, "n1")) as client:
            stack.lab.power_off("n1")
            assert_told_of_move(client, address)


@pytest.mark.long
def test_the_service_does_not_hang_if_clients_register_during_takeover_runs():
    is_over = threading.Event()

    def register():
        while not is_over.is_set():
            WitnessClient(stack.lab.address("n2"), address).close()

    with nas() as stack, ThreadPoolExecutor() as pool:
        address = address_of(stack, "n0")
        with registered(stack, address) as client:
            others = [pool.submit(register) for _ in range(3)]
            try:
                stack.lab.shell("n0", "seq 100 | xargs -P3 -I. ctdb ipreallocate", timeout_s=600)
            finally:
                is_over.set()
            assert [each.exception() for each in others] == [None] * 3
            stack.lab.shell("n0", f"ctdb moveip {address} 1")
            assert_told_of_move(client, address)
        assert "Discarding mismatched" not in stack.lab.shell("n2", "cat /var/log/samba/log.rpcd_witness")


@pytest.mark.long
@pytest.mark.parametrize("process", ["rpcd_witness", "samba-dcerpcd"])
def test_a_process_that_hangs_is_replaced(process):
    with nas() as stack:
        address = address_of(stack, "n0")
        with registered(stack, address):
            pid = stack.lab.shell("n2", f"pgrep -ox {process}").strip()
            stack.lab.shell("n2", f"kill -STOP {pid}")
            stack.lab.wait_for("n2", f"! kill -0 {pid} && ss -Hltn sport = 135 | grep .")
        with registered(stack, address) as client:
            stack.lab.shell("n0", "ctdb disable")
            assert_told_of_move(client, address)

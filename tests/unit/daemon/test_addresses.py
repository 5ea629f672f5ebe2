# SPDX-License-Identifier: GPL-3.0-or-later
"""Messages between the daemon and its address helper, and test mode, which has no helper."""

from __future__ import annotations

import asyncio
import os
import socket
from types import SimpleNamespace

import pytest

from ctdbpy import syscalls
from ctdbpy.core import effects
from ctdbpy.core.inputs import AddressDone, HostAddress, Input, InterfacesChanged, LinkState
from ctdbpy.daemon.addresses import AddressHelper, FakeAddresses, parse_snapshot
from ctdbpy.host.process.children import Children
from ctdbpy.wire.addresses import Connection, SockAddr
from tests.unit.daemon.conftest import LIMIT_S, Daemon


def test_interfaces_and_addresses_are_read_correctly_with_any_names() -> None:
    assert parse_snapshot("lo=1 a=b=0 10.0.0.1/24/a=b fd00::1/64/lo") == InterfacesChanged(
        (LinkState("lo", True), LinkState("a=b", False)),
        (HostAddress("10.0.0.1", 24, "a=b"), HostAddress("fd00::1", 64, "lo")),
    )
    assert parse_snapshot("") == InterfacesChanged((), ())


def test_test_mode_simulates_addresses() -> None:
    happened: list[Input] = []

    async def run() -> None:
        addresses = FakeAddresses(["eth1", "eth0", "eth1"], happened.append)
        addresses.start()
        addresses.require_lease(True, 1)
        addresses.execute(effects.AddAddress(1, "10.0.0.1", 24, "eth0"))
        addresses.execute(effects.AnnounceAddress("10.0.0.1", "eth0"))
        await asyncio.sleep(0)
        addresses.execute(effects.RemoveAddress(2, "10.0.0.1", 24, "eth1"))
        await asyncio.sleep(0)
        addresses.execute(effects.RemoveAddress(3, "10.0.0.1"))
        await asyncio.sleep(0)
        addresses.stop()

    asyncio.run(run())
    links = (LinkState("eth0", True), LinkState("eth1", True))
    standing = (HostAddress("10.0.0.1", 24, "eth0"),)
    assert [each for each in happened if isinstance(each, AddressDone)] == [
        AddressDone(1),
        AddressDone(2),
        AddressDone(3),
    ]
    seen = [
        each.addresses for each in happened if isinstance(each, InterfacesChanged) and each.links == links
    ]
    assert seen[-2:] == [standing, ()]


def test_orders_that_the_kernel_never_finishes_fail_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ctdbpy.daemon.addresses.OPERATION_TIMEOUT_S", 0.05)

    async def run() -> list[Input]:
        happened: list[Input] = []
        failed = asyncio.Event()

        def take(event: Input) -> None:
            happened.append(event)
            failed.set()

        lease = syscalls.memfd_create("lease")
        # The helper is not started, which looks the same as a helper whose every call hangs.
        addresses = AddressHelper(Children(), (lease, lease), take, realtime=False)
        for deed in (1, 2):
            addresses.execute(effects.RemoveAddress(deed, "10.0.0.1"))
            await asyncio.wait_for(failed.wait(), LIMIT_S)
            failed.clear()
        addresses.stop()
        os.close(lease)
        return happened

    happened = asyncio.run(run())
    assert [each.operation_id for each in happened if isinstance(each, AddressDone) and each.error] == [1, 2]


def test_orders_without_a_helper_go_to_the_next_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ours, theirs = socket.socketpair()

    def start_helper(*_arguments: object, **_options: object) -> tuple[object, socket.socket]:
        return SimpleNamespace(pid=0, kill=pytest.fail), ours

    monkeypatch.setattr("ctdbpy.daemon.processes.helper_process.start_helper", start_helper)
    wake = Connection(SockAddr("10.0.0.9", 1234), SockAddr("10.0.0.1", 445))

    async def run() -> str:
        lease = syscalls.memfd_create("lease")
        addresses = AddressHelper(Children(), (lease, lease), lambda _event: None, realtime=True)
        addresses.execute(effects.AddAddress(1, "10.0.0.1", 24, "eth0"))
        addresses.execute(effects.SendTickles((wake,)))
        addresses.require_lease(True, 5)
        addresses.start()
        addresses.execute(effects.AnnounceAddress("10.0.0.1", "eth0", (wake,)))
        addresses.execute(effects.RemoveAddress(2, "10.0.0.1"))
        addresses.execute(effects.StopAnnouncing("10.0.0.1"))
        addresses.stop()
        os.close(lease)
        with theirs, theirs.makefile() as lines:
            return lines.read()

    assert asyncio.run(run()) == (
        "owner node\nlease 5\npriority\nforward 0\nput 1 10.0.0.1 24 eth0\n"
        "announce 10.0.0.1 eth0 10.0.0.1 445 10.0.0.9 1234\nremove 2 10.0.0.1\nstop_announcing 10.0.0.1\n"
    )


@pytest.mark.release
def test_a_new_helper_learns_to_reset_clients_before_it_is_told_to_be_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ours, theirs = socket.socketpair()
    started = SimpleNamespace(pid=0, kill=pytest.fail), ours
    monkeypatch.setattr("ctdbpy.daemon.processes.helper_process.start_helper", lambda *_a, **_k: started)

    async def run() -> list[str]:
        lease = syscalls.memfd_create("lease")
        addresses = AddressHelper(Children(), (lease, lease), lambda _event: None, realtime=False)
        addresses.execute(effects.ResetBeforeSilence(is_on=True))
        addresses.execute(effects.SilenceAddresses(1))
        addresses.start()
        addresses.execute(effects.ResetBeforeSilence(is_on=False))
        addresses.stop()
        os.close(lease)
        with theirs, theirs.makefile() as lines:
            return [line for line in lines.read().splitlines() if line.startswith(("reset_first", "silence"))]

    first, *silences, last = asyncio.run(run())
    assert (first, last) == ("reset_first 1", "reset_first 0")
    assert silences


def test_a_daemon_in_test_mode_has_no_helper(daemon: Daemon) -> None:
    assert daemon.children("ctdbpy.daemon.helpers.address_helper") == []

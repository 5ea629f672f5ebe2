# SPDX-License-Identifier: GPL-3.0-or-later
"""The replies of NFS-Ganesha's releases, and a server or a bus that hangs."""

from __future__ import annotations

import signal

import pytest

from ctdbpy.errors import ServiceError
from ctdbpy.servers.nfs.servers import ganesha_dbus
from ctdbpy.servers.nfs.servers.counters import StateCounts
from ctdbpy.servers.nfs.servers.ganesha_dbus import GaneshaBus
from ctdbpy.servers.nfs.servers.read_back import ServedClient, ServedExport

pytestmark = pytest.mark.programs("dbus-daemon")

TIME, PROTOCOLS, COUNTS = (0, 0), (("NFSv41", True),), ("Open", 1, "Lock", 2, "Delegation", 0)


def test_a_call_to_a_server_that_hangs_times_out(bus):
    bus.methods["grace"] = lambda _argument: None
    with GaneshaBus(0.2) as ganesha, pytest.raises(ServiceError, match=r"no answer within 0\.2 s"):
        ganesha.grace(0)


@pytest.mark.parametrize("step", ["get_bus", "prep_socket"])
def test_a_bus_that_hangs_before_or_after_the_authentication_times_out(bus, monkeypatch, step):
    def then_stop(*arguments, **options):
        result = original(*arguments, **options)
        bus.daemon.send_signal(signal.SIGSTOP)
        return result

    original = getattr(ganesha_dbus, step)
    monkeypatch.setattr(ganesha_dbus, step, then_stop)
    with GaneshaBus(0.2) as ganesha, pytest.raises(ServiceError, match=r"no answer within 0\.2 s"):
        ganesha.has_server()


def test_a_missing_bus_is_named(tmp_path, monkeypatch):
    monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", f"unix:path={tmp_path}/none")
    with GaneshaBus() as ganesha, pytest.raises(ServiceError, match="cannot connect to D-Bus"):
        ganesha.has_server()


@pytest.mark.parametrize(
    ("signature", "fields", "counts"),
    [
        ("((sb))", (PROTOCOLS,), {}),
        ("((sb))t(ststst)", (PROTOCOLS, 9, COUNTS), {"192.0.2.9": StateCounts(2, 4)}),
        ("b((sb))t(ststst)", (True, PROTOCOLS, 9, COUNTS), {"192.0.2.9": StateCounts(2, 4)}),
    ],
)
def test_the_counters_of_a_host_are_found_in_each_releases_reply(bus, signature, fields, counts):
    rows = [(address, *fields, TIME) for address in ("192.0.2.9", "::ffff:192.0.2.9")]
    bus.methods["ShowClients"] = lambda: (f"(tt)a(s{signature}(tt))", (TIME, rows))
    with GaneshaBus() as ganesha:
        assert ganesha.state_counts() == counts


@pytest.mark.parametrize(
    ("signature", "row", "clients"),
    [
        ("siyyiuuuuu", ("*", 0, 0, 0, 0, 7, 8, 0, 0x62, 0x27), (ServedClient("*", 7, 8, 0x22),)),
        ("ss", ("*", "rw"), None),
    ],
)
def test_clients_in_an_unknown_format_are_not_taken_for_missing(bus, signature, row, clients):
    bus.methods["DisplayExport"] = lambda number: (f"qsssa({signature})", (number, '/a "b"', "/p", "", [row]))
    with GaneshaBus() as ganesha:
        assert ganesha.display_export(1000) == ServedExport('/a "b"', clients)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Which exports NFS-Ganesha is asked to display. tests/cluster/test_nfs_client_kinds.py runs it."""

from __future__ import annotations

import pytest

from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs import managed_exports
from ctdbpy.servers.nfs.servers.ganesha import Ganesha

pytestmark = pytest.mark.programs("dbus-daemon")

BY_HAND = "EXPORT { Export_Id = %d; Path = /b; CLIENT { Clients = 10.0.0.1,\n 3d-pc; Access_Type = None; } }"


@pytest.mark.parametrize(
    ("release", "clients", "by_hand", "is_displayed"),
    [
        (15, "10.0.0.7 10.0.0.0/8 fd00::1 fd00::/64 @lab *.test pc? *", "", True),
        (15, "10.0.0.7 pc", "", False),
        (15, "pc.lab.test", "", False),
        (15, "*", BY_HAND % 1000, False),
        (15, "*", BY_HAND % 7, True),
        (0, "pc", "", False),
        (4, "pc", "", True),
        (9, "pc", "", True),
    ],
)
def test_a_server_that_would_crash_is_only_asked_whether_it_has_the_export(
    tmp_path, bus, release, clients, by_hand, is_displayed
):
    file = tmp_path / "ganesha.conf"
    file.write_text(by_hand)
    server = Ganesha(Node(tmp_path, tmp_path, {"CTDB_GANESHA_CONF": str(file)}, is_health_check=True))
    server.major_version = release
    export = {
        "path": "/a",
        "export_id": 1000,
        "read_only": True,
        "root_squash": True,
        "clients": clients.split(),
    }
    server.write_exports([export])
    assert "does not have it" in server.read_back([export])[1000]
    assert bool(bus.arguments("DisplayExport")) == is_displayed


@pytest.mark.parametrize(("release", "count", "rounds"), [(15, 90, 2), (4, 15, 2), (4, 90, 1)])
def test_a_check_reads_all_exports_back_and_spares_a_server_that_leaks(
    tmp_path, bus, monkeypatch, release, count, rounds
):
    (file := tmp_path / "ganesha.conf").touch()
    options = {"CTDB_GANESHA_CONF": str(file), "CTDB_SYS_ETCDIR": str(tmp_path)}
    server = Ganesha(event := Node(tmp_path, tmp_path, options, is_health_check=True))
    server.major_version = release
    monkeypatch.setattr(managed_exports, "_is_running", lambda _server: True)
    ids, rights = list(range(1000, 1000 + count)), {"read_only": True, "root_squash": True}
    bus.methods["ShowExports"] = lambda: ("a(qs)", ([(each, "") for each in ids],))
    bus.methods["UpdateExport"] = lambda _file, _export: ("s", ("updated",))
    exports = [{"path": f"/{each}", "export_id": each, "clients": ["192.0.2.9"], **rights} for each in ids]
    managed_exports.set_wanted(event, exports)
    for _ in ("the change", "a check", "the next check"):
        assert not managed_exports._apply(event, server)
    assert bus.arguments("DisplayExport") == ids * (1 + rounds)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Which servers get `Blocking_Locks = false`, and what the others are told."""

from __future__ import annotations

import pytest

from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs.servers import ganesha_waiters
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.wire.script_reports import format_advice

MANAGED = "\n%include ctdbpy-exports.conf\n"
BLOCK = "NFSv4 { Grace_Period = 5; }"


def make_server(directory, text, release=15, process=""):
    (directory / "ganesha.conf").write_text(text)
    (directory / "own.conf").write_text(f"# NFSv4 {{\n{BLOCK}")
    (directory / "ctdbpy-exports.conf").write_text("EXPORT { Export_Id = 1000; Path = /a; }")
    options = {"CTDB_GANESHA_CONF": str(directory / "ganesha.conf")}
    server = Ganesha(Node(directory, directory, options, is_health_check=True))
    server.major_version, server.incarnation = release, lambda: process
    return server


def advice(conditions):
    return " ".join(map(format_advice, conditions))


@pytest.mark.parametrize("text", [BLOCK, "%include own.conf"])
def test_a_server_with_managed_exports_gets_the_setting_once(tmp_path, text):
    server = make_server(tmp_path, text + MANAGED)
    for _ in range(2):
        ganesha_waiters.configure(server)
    assert "NFSv4 { Blocking_Locks = false; Grace_Period = 5; }" in server.configuration().text
    assert not ganesha_waiters.configuration_warnings(server) + ganesha_waiters.conditions(server)


@pytest.mark.parametrize(
    ("text", "release", "said"),
    [
        (BLOCK, 15, "set 'Blocking_Locks = false'"),
        (MANAGED, 15, "set 'Blocking_Locks = false'"),
        ("NFSv4 { blocking_locks = yes; }" + MANAGED, 15, "set 'Blocking_Locks = false'"),
        (BLOCK + MANAGED, 6, "install NFS-Ganesha 15"),
        ("NFSv4 { Blocking_Locks = false; }" + MANAGED, 6, "install NFS-Ganesha 15"),
        (BLOCK + MANAGED, 4, ""),
        (BLOCK + "NFS_CORE_PARAM { Protocols = 3; }" + MANAGED, 15, ""),
        (BLOCK + "EXPORT { Access_Type = RW; FSAL { Name = GPFS; } }" + MANAGED, 15, ""),
    ],
    ids=["by hand", "no block", "chosen", "too old", "ignored", "no queue", "no NFSv4", "GPFS"],
)
def test_other_servers_are_not_edited_and_are_told_what_they_lack(tmp_path, text, release, said):
    server = make_server(tmp_path, text, release)
    ganesha_waiters.configure(server)
    assert server.config_file.read_text() == text
    found = advice(ganesha_waiters.configuration_warnings(server))
    assert said in found if said else not found


def test_a_server_that_has_started_without_the_setting_is_reported_until_its_restart(tmp_path):
    server = make_server(tmp_path, BLOCK + MANAGED, process="17 1")
    for _ in range(2):
        ganesha_waiters.configure(server)
        assert "until NFS-Ganesha is restarted" in advice(ganesha_waiters.conditions(server))
    server.incarnation = lambda: "18 2"
    ganesha_waiters.configure(server)
    assert not ganesha_waiters.conditions(server)

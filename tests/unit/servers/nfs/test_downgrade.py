# SPDX-License-Identifier: GPL-3.0-or-later
"""What release 0.3 finds in a ganesha.conf that was written by hand."""

from __future__ import annotations

import pytest

from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs.servers import hand_made
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.services.nfs import downgrade

MANAGED = {"path": "/m", "export_id": 1000, "clients": ["*"], "read_only": False, "root_squash": True}
DEFAULTS = [
    "",
    "Export_Defaults # {\r\n{ Squash = all }\r\n",
    "EXPORT_DEFAULTS { privilegedport=No; }",
    "EXPORT_DEFAULTS { PrivilegedPort = true; }",
]


def export(number, setting=""):
    return (
        f"EXPORT {{ Export_Id = {number}; Path = /p; Access_Type = RW; {setting} FSAL {{ Name = VFS; }} }}\n"
    )


def server_with(directory, defaults, managed):
    (directory / "more.conf").write_text(export(2, "PrivilegedPort = yes;") + export(3) + defaults)
    (main := directory / "ganesha.conf").write_text(f"{export(1)}%include more.conf\n")
    server = Ganesha(Node.from_environment({"CTDB_GANESHA_CONF": str(main)}))
    server.write_exports([managed])
    return server


def contents(directory):
    return {each: each.read_bytes() for each in directory.iterdir()}


@pytest.mark.parametrize("defaults", DEFAULTS)
def test_only_exports_without_a_value_of_their_own_inherit_the_demand_and_all_is_undone(tmp_path, defaults):
    def demands(*numbers):
        text = server.configuration_by_hand().text + export(1000)
        return [hand_made.read_ganesha(text, each, "/p")["privileged_port"] for each in numbers]

    server = server_with(tmp_path, defaults, MANAGED | {"privileged_port": True})
    files, by_hand = contents(tmp_path), demands(1, 2, 3)
    for _ in range(2):
        downgrade.prepare(server)
        assert demands(1, 2, 3, 1000) == [*by_hand, True]
    downgrade.undo(server)
    assert contents(tmp_path) == files


def test_nothing_is_edited_for_exports_that_admit_any_port(tmp_path):
    server = server_with(tmp_path, "", MANAGED | {"fsal": {"Name": "CEPH", "Path": "/"}})
    files = contents(tmp_path)
    downgrade.prepare(server)
    assert contents(tmp_path) == files

# SPDX-License-Identifier: GPL-3.0-or-later
"""What releases 0.4 and 0.5 have put into ganesha.conf for the way back to 0.3 is taken out again."""

from __future__ import annotations

import pytest

from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.services.nfs import downgrade

MANAGED = {"path": "/m", "export_id": 1000, "clients": ["*"], "read_only": False, "root_squash": True}


def server_with(main):
    return Ganesha(Node.from_environment({"CTDB_GANESHA_CONF": str(main)}))


@pytest.mark.parametrize(
    ("edited", "original"),
    [
        ("EXPORT { PrivilegedPort = false; # for ctdbpy 0.3\n Path = /p; }", "EXPORT { Path = /p; }"),
        ("# mine\n\nEXPORT_DEFAULTS { PrivilegedPort = true; } # for ctdbpy 0.3\n", "# mine\n"),
        (
            "EXPORT_DEFAULTS { privilegedport=true # for ctdbpy 0.3, was No\n; }",
            "EXPORT_DEFAULTS { privilegedport=No; }",
        ),
    ],
)
def test_the_edits_of_files_by_hand_are_undone(tmp_path, edited, original):
    (tmp_path / "more.conf").write_text(edited)
    (main := tmp_path / "ganesha.conf").write_text("%include more.conf\n")
    downgrade.undo(server_with(main))
    assert (tmp_path / "more.conf").read_text() == original


def test_the_line_for_managed_exports_is_removed_and_they_keep_their_demand(tmp_path):
    main = tmp_path / "ganesha.conf"
    main.write_text("EXPORT_DEFAULTS { PrivilegedPort = true; }  # For going back to ctdbpy 0.3.\n")
    server = server_with(main)
    server.write_exports([MANAGED | {"privileged_port": True}])
    assert "EXPORT_DEFAULTS" not in main.read_text()
    assert "\n    PrivilegedPort = true;" in server.configuration().text

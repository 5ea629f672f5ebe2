# SPDX-License-Identifier: GPL-3.0-or-later
"""Which hosts a GlusterFS volume can spare."""

from __future__ import annotations

from xml.etree import ElementTree

import pytest

from ctdbpy.maintenance.bricks import dangers
from ctdbpy.servers.storage.bricks import subvolumes

TWO, THREE = "<replicaCount>2</replicaCount>", "<replicaCount>3</replicaCount>"
DISPERSED = "<disperseCount>6</disperseCount><redundancyCount>2</redundancyCount>"
AUTO = "<option><name>cluster.quorum-type</name><value>auto</value></option>"


@pytest.mark.parametrize(
    ("layout", "leaving", "is_ok"),
    [
        ("", [0], False),
        ("", [6], True),
        (THREE, [0, 3], True),
        (THREE, [3, 5], False),
        (TWO, [0], True),
        (TWO + AUTO, [0], False),
        (TWO + AUTO, [1], True),
        (DISPERSED, [0, 1], True),
        (DISPERSED, [0, 1, 5], False),
    ],
)
def test_each_subvolume_needs_its_quorum(layout, leaving, is_ok):
    bricks = "".join(f"<brick><name>n{n}:/b</name><hostUuid>{n}</hostUuid></brick>" for n in range(6))
    volume = ElementTree.fromstring(f"<volume><name>nas</name><status>1</status>{layout}{bricks}</volume>")
    reports = {pnn: {"subvolumes": list(subvolumes(volume, str(pnn))), "error": ""} for pnn in leaving}
    assert len(dangers(reports)) == (not is_ok)

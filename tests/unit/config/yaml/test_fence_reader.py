# SPDX-License-Identifier: GPL-3.0-or-later
"""Fence devices on a command line are written as in cluster.yaml."""

from __future__ import annotations

import pytest

from ctdbpy.config.yaml.fence_reader import read_levels
from ctdbpy.errors import ConfigError


def test_each_text_is_a_level():
    outlets = (f"{{snmp: 10.0.9.2{each}, outlet: 3, community file: /etc/pdu}}" for each in (1, 2))
    levels = read_levels(["command: /bin/off", f"[{', '.join(outlets)}]"], "--fence")
    assert [[each.target for each in level] for level in levels] == [["/bin/off"], ["10.0.9.21", "10.0.9.22"]]


@pytest.mark.parametrize(
    ("text", "cause"),
    [("", "exactly one of the keys"), ("{ipmi: 10.0.9.1}", "needs 'username'"), ("{ipmi", "cannot read")],
)
def test_a_wrong_device_is_refused(text, cause):
    with pytest.raises(ConfigError, match=cause) as raised:
        read_levels([text], "--fence")
    assert "--fence" in str(raised.value)

# SPDX-License-Identifier: GPL-3.0-or-later
"""When the first export may enable 61.nlm-forward."""

from __future__ import annotations

import pytest

from ctdbpy.nas.kinds.export.planning import why_not_forward
from ctdbpy.servers.nfs.locking import nlm_forwarding
from ctdbpy.servers.nfs.locking.forwarding import sysctls

ABLE = {"why_not_forward": ""}


@pytest.mark.parametrize(
    ("state", "addresses", "reason"),
    [
        (ABLE, {1: "127.0.0.2"}, ""),
        (ABLE, {1: "fd00::2"}, "node address 'fd00::2' is not an IPv4 address"),
        (ABLE, {63: "127.0.0.64"}, "there are more than 63 nodes"),
        (None, {}, "node 1 does not serve NFS"),
        ({"is_ganesha": True}, {}, "on node 1, an older release runs"),
    ],
)
def test_one_node_that_cannot_forward_is_a_reason(state, addresses, reason):
    between = nlm_forwarding.why_not_between({0: "127.0.0.1", **addresses})
    assert (why_not_forward({0: ABLE, 1: state}) or between) == reason


def test_a_host_needs_its_programs_and_writable_settings(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sysctls, "ROOT", tmp_path)
    (tmp_path / "ipv4").mkdir()
    for name, reason in (
        ("nft", "nftables is not"),
        ("conntrack", "conntrack is not"),
        ("ipv4/ip_forward", "read-only"),
    ):
        assert reason in nlm_forwarding.why_not_on_host()
        (tmp_path / name).touch(0o755)
    assert nlm_forwarding.why_not_on_host() == ""

# SPDX-License-Identifier: GPL-3.0-or-later
"""A node that its peer no longer lists gets that peer's notice of deleted nodes."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ctdbpy.errors import ProtocolError
from ctdbpy.wire.cluster_keys import ClusterKey
from ctdbpy.wire.deletions import MARK, DeletionNotice
from ctdbpy.wire.link_security import LinkSecurity
from tests.unit.net.links.link_net import Network, Node

KEY = ClusterKey("0a0a0a0a", bytes(range(32)))
OTHER = ClusterKey("0b0b0b0b", bytes(range(1, 33)))
NOTICE = DeletionNotice((1, 4), "9 lock 0")


@pytest.mark.parametrize(
    ("keys", "security", "is_believed"),
    [
        ((), LinkSecurity.ALLOW, True),
        ((KEY,), LinkSecurity.REQUIRE, True),
        ((OTHER,), LinkSecurity.REQUIRE, False),
    ],
)
def test_a_notice_is_believed_on_the_terms_of_a_link(keys, security, is_believed):
    network = Network(2)

    async def scenario():
        member, deleted = Node(network, 0, keys=(KEY,)), Node(network, 1, keys=keys, security=security)
        network.nodes += [member, deleted]
        member.notice = NOTICE
        deleted.links.add_peer(0, member.address)
        await deleted.until(lambda: deleted.notices or any("not signed" in each for each in deleted.logged))
        assert deleted.notices[:1] == ([(0, NOTICE)] if is_believed else [])

    network.run(scenario)


def test_a_signed_notice_holds_only_for_its_receiver():
    data = NOTICE.pack(b"secret", "10.0.0.2")
    assert DeletionNotice.unpack(data, [b"new", b"secret"], "10.0.0.2") == NOTICE
    with pytest.raises(ProtocolError):
        DeletionNotice.unpack(data, [b"secret"], "10.0.0.3")


@given(st.binary(max_size=80))
def test_other_bytes_are_no_signed_notice(data):
    with pytest.raises(ProtocolError):
        DeletionNotice.unpack(MARK + data, [b"secret"], "10.0.0.2")

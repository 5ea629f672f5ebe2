# SPDX-License-Identifier: GPL-3.0-or-later
"""Stamps, events and XFRM policies, with the kernel of a new network namespace."""

from __future__ import annotations

import subprocess
import sys
import textwrap

import pytest

pytestmark = pytest.mark.root("namespaces", "CAP_NET_ADMIN")

PRELUDE = """
import socket, subprocess
from ctdbpy.host.ip import xfrm
from ctdbpy.host.ip.nftables import Nftables
from ctdbpy.host.ip.table_watch import RulesetEvents, Stamp, has_elements
from ctdbpy.waiting import readable
nft = Nftables().run
"""


def run(script):
    argv = ["unshare", "--net", sys.executable, "-c", PRELUDE + textwrap.dedent(script)]
    subprocess.run(argv, check=True, timeout=60)


def test_a_stamp_shows_each_kind_of_reload():
    run(r"""
        events = RulesetEvents()
        for reload in ("flush ruleset", "flush table inet ours", "flush ruleset\nSAVED", "SAVED"):
            stamp = Stamp("inet ours")
            nft("flush ruleset; add table inet ours\n" + stamp.commands)
            nft("add table inet theirs\n" + Stamp("inet theirs").commands)
            assert events.drain() and stamp.is_intact()
            nft(reload.replace("SAVED", nft("list ruleset")))
            assert events.drain() and not stamp.is_intact(), reload
    """)


def test_changes_of_elements_wake_no_process():
    run("""
        nft("add table inet ours; add set inet ours ports { type inet_service; }")
        events = RulesetEvents()
        for verb in ("add", "delete"):
            nft(verb + " element inet ours ports { 1 }")
            assert has_elements("inet ours", "ports") == (verb == "add")
        assert not events.drain()
    """)


def test_a_policy_fails_closed_and_a_later_process_removes_it():
    run("""
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        server = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
        server.bind(("::1", 599))

        def passes():
            server.sendto(b"?", ("::1", 599))
            return bool(readable([server], 0.2) and server.recv(1))

        bit = xfrm.LOCK_ROUTING_BIT
        nft("add table inet t; add chain inet t c { type filter hook input priority 0; }")
        nft(f"add rule inet t c meta mark set {bit}")
        xfrm.BlockPolicies(bit, 60, exit).replace(xfrm.flows_to_port(xfrm.ANY_ADDRESS, 599))
        assert "hard 60(sec)" in subprocess.getoutput("ip -s xfrm policy")
        assert passes()
        nft("flush ruleset")
        for each in (xfrm.SILENCE_BIT, bit):
            assert not passes()
            later = xfrm.BlockPolicies(each, 60, exit)
            later.adopt()
            later.replace(())
        assert passes()
    """)

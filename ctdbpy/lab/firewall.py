# SPDX-License-Identifier: GPL-3.0-or-later
"""The firewall of a booted node: Debian's nftables.service, which drops all that the manual does not open.

Source: docs/start/requirements.md, "Ports".
"""

from __future__ import annotations

from typing import Final

from ctdbpy.lab.lab import Lab

_RULES: Final = """\
#!/usr/sbin/nft -f
flush ruleset

define nodes = 10.77.0.0/24
define nfs3 = { 111, 595, 597, 598, 599 }

table inet filter {
    chain input {
        type filter hook input priority filter; policy drop;
        ct state established,related accept
        iifname { "lo", "lab0" } accept
        meta l4proto { icmp, ipv6-icmp } accept
        ip saddr $nodes meta l4proto { tcp, udp } th dport 4379 accept
        ip saddr $nodes tcp dport 22 accept
        tcp dport { 445, 2049, 3260, 4380 } accept
        meta l4proto { tcp, udp } th dport $nfs3 accept
    }
    chain forward {
        type filter hook forward priority filter; policy drop;
        ct state established,related accept
        ct status dnat accept
        ip saddr $nodes accept
    }
}
"""


def enable(lab: Lab, host: str) -> None:
    """Start the firewall, now and at each boot. No file system's server can run on the node behind it."""
    lab.path(host, "/etc/nftables.conf").write_text(_RULES, encoding="ascii")
    lab.shell(host, "systemctl enable --now nftables")

# SPDX-License-Identifier: GPL-3.0-or-later
"""The host's part of connection draining.

    rules           nftables and XFRM: forward clients, and let only the kept ones reach a backend
    kept_clients    the connections that a backend keeps: which are idle, and which have lost their way back
    probes          packets that test the path between two nodes, or end a silent backend's sessions

Source: docs/decisions/042.
"""

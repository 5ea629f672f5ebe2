# SPDX-License-Identifier: GPL-3.0-or-later
"""Client library: how programs talk to a daemon, over its Unix socket, as Samba and the tools do.

Start with `connection.Connection`, `nodes.Cluster` and `databases`. See docs/reference/python.md.
"""

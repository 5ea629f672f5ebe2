# SPDX-License-Identifier: GPL-3.0-or-later
"""Connections: TCP links and heartbeats between nodes, messages between daemon and guard, ONC-RPC calls."""

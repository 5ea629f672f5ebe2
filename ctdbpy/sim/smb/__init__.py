# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs with SMB clients on the public network, whose addresses an administrator moves.

network         neighbour caches, and the way of a packet through the hosts' rules
hosts           a machine's kernel and address helper: sockets, kept clients, rules, tickles
servers         smbd processes, and their files and locks
clients         the mounts of a client
administrator   moves, drains and other commands
checkers        what clients may count on
cluster         the episodes of a run
"""

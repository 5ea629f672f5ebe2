# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl move-files`: moves a single server's shares, exports and LUNs to another file system.

checks   finds what moves together, and refuses what would lose writes, rights or paths
steps    copies, closes, copies again and switches, with a journal
entries  the changes of the desired state for that
copying  makes a copy equal to a tree that clients change meanwhile
writers  finds the processes that can still write to it
"""

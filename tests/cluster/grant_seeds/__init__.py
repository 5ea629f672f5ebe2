# SPDX-License-Identifier: GPL-3.0-or-later
"""Two seeded tests of `share grant` and `revoke`. Neither knows how the product decides what is closed.

office_trees  users fill a share, an administrator closes some folders, and real clients are the oracle
random_trees  owners, modes and ACLs are random, among other shares, mounts and links; the kernel is the
oracle
"""

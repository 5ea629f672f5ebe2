# SPDX-License-Identifier: GPL-3.0-or-later
"""What a node observes of its host, as values, and how two nodes' facts compare.

This package is pure. `servers.smb` and `servers.storage` observe; docs/internals/facts.md has the design.
"""

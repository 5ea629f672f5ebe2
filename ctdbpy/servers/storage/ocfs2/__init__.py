# SPDX-License-Identifier: GPL-3.0-or-later
"""OCFS2's own cluster stack, o2cb."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""Cluster file systems, shared disks, and the directories of shares."""

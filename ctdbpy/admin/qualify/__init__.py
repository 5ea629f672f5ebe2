# SPDX-License-Identifier: GPL-3.0-or-later
"""Tests whether a file system, its nodes and their network are fit for a cluster: `ctdbctl qualify`."""

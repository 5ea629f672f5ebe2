# SPDX-License-Identifier: GPL-3.0-or-later
"""Fencing: a lost node is powered off before the cluster continues without that node."""

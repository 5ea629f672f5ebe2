# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares and changes the configuration of all nodes."""

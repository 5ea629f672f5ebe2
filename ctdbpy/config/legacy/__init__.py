# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads the configuration files of upstream's CTDB."""

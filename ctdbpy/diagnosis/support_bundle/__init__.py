# SPDX-License-Identifier: GPL-3.0-or-later
"""Collects diagnostic data of a node in one archive, without secrets."""

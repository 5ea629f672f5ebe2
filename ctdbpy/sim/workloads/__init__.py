# SPDX-License-Identifier: GPL-3.0-or-later
"""Simulated clients that use the databases as Samba does."""

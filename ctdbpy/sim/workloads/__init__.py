# SPDX-License-Identifier: GPL-3.0-or-later
"""Simulated programs that use the databases as Samba does."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""Effective access: who can do what in a share, and what a command changes about that."""

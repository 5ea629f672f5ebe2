# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's counters, and the report of its memory."""

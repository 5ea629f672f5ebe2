# SPDX-License-Identifier: GPL-3.0-or-later
"""The node itself: its resources and its database files."""

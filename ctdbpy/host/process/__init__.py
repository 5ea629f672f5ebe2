# SPDX-License-Identifier: GPL-3.0-or-later
"""This process and its children."""

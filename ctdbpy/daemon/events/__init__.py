# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs event scripts, for the core and for clients of the event socket."""

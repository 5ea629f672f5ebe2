# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds errors and risks in a configuration that is well-formed."""

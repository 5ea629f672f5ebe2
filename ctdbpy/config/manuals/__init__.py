# SPDX-License-Identifier: GPL-3.0-or-later
"""Generates the reference pages of the configuration."""

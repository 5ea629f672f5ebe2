# SPDX-License-Identifier: GPL-3.0-or-later
"""Parses text files and single values, for all formats of the configuration."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""Upstream's programs, with the same arguments, output and exit codes."""

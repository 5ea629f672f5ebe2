# SPDX-License-Identifier: GPL-3.0-or-later
"""The configuration files and state files of a running daemon."""

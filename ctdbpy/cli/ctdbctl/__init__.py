# SPDX-License-Identifier: GPL-3.0-or-later
"""The program `ctdbctl`, with a module or a folder for each group of commands."""

from ctdbpy.cli.ctdbctl.program import main

__all__ = ["main"]

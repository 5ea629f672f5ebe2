# SPDX-License-Identifier: GPL-3.0-or-later
"""Shared by all commands of `ctdbctl`: options, the connection, output."""

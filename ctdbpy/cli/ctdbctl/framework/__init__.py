# SPDX-License-Identifier: GPL-3.0-or-later
"""What all commands of `ctdbctl` use: options, the connection, output."""

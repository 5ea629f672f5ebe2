# SPDX-License-Identifier: GPL-3.0-or-later
"""Files and directories: safe creation, atomic replacement, change notification."""

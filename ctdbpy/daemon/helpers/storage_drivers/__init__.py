# SPDX-License-Identifier: GPL-3.0-or-later
"""Storage drivers: they make a cluster file system release a lost node. See docs/how-to/storage.md."""

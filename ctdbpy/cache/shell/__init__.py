# SPDX-License-Identifier: GPL-3.0-or-later
"""Connects the cache's core to the kernel, the server and the local disk."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""The rules of the cache. They reach the server and the disk only through the interfaces in `model`."""

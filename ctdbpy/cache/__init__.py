# SPDX-License-Identifier: GPL-3.0-or-later
"""A cache for NFS over a WAN: the main site's files, mounted at a branch office."""

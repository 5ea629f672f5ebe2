# SPDX-License-Identifier: GPL-3.0-or-later
"""The two NFS servers: how each starts, stops, and begins a grace period."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""The grace period, in which clients reclaim their locks after a failover."""

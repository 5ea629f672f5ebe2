# SPDX-License-Identifier: GPL-3.0-or-later
"""The election of the leader, and the cluster lock that the leader holds."""

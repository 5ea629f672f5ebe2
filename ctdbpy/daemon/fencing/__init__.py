# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs fence devices, the disk heartbeat and the storage driver for the core."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""The host below the daemon: its resources, units and database files, ssh, and Pacemaker."""

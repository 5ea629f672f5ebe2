# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster's local users and groups: their accounts on each host, and their SMB passwords."""

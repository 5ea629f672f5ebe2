# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster as a member of an Active Directory domain."""

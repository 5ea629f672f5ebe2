# SPDX-License-Identifier: GPL-3.0-or-later
"""Membership in an Active Directory domain, and its health check."""

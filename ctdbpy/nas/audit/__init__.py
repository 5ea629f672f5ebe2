# SPDX-License-Identifier: GPL-3.0-or-later
"""The audit trail: which administrator has changed what, and how."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""The audit trail: who has changed which share, export, LUN, account or receiver, and how."""

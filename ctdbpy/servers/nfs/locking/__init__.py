# SPDX-License-Identifier: GPL-3.0-or-later
"""NFSv3 locks: one lock manager for all nodes, and the notification of clients."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""Takes a node out of service without cutting off its clients: drains and rolling upgrades."""

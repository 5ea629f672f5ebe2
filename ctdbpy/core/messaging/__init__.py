# SPDX-License-Identifier: GPL-3.0-or-later
"""Routes controls between clients and nodes."""

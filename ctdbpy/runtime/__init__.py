# SPDX-License-Identifier: GPL-3.0-or-later
"""Building blocks for the event handlers of all services."""

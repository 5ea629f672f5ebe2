# SPDX-License-Identifier: GPL-3.0-or-later
"""What the event handlers of all services use."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""What can be configured, and which values are valid."""

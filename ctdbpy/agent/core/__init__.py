# SPDX-License-Identifier: GPL-3.0-or-later
"""The agent's decisions, without I/O."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""Decides what a change needs, from the facts that `survey` has collected. This package does no I/O."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""The invariants of a run. They are checked outside of the code under test."""

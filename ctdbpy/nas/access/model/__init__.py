# SPDX-License-Identifier: GPL-3.0-or-later
"""The model of effective access. It does no I/O."""

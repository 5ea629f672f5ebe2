# SPDX-License-Identifier: GPL-3.0-or-later
"""TDB files, through libtdb."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""The core of the branch cache on virtual time: two offices and a main site."""

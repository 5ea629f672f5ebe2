# SPDX-License-Identifier: GPL-3.0-or-later
"""Takes over shares and exports that were made by hand, and gives a single server's back."""

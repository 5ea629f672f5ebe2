# SPDX-License-Identifier: GPL-3.0-or-later
"""`config check`: this host first, then the comparison of all nodes."""

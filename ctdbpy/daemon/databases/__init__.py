# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's database files, and the workers and lock waiters that use them."""

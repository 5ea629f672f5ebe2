# SPDX-License-Identifier: GPL-3.0-or-later
"""The process that switches nodes off by built-in fence devices, even if no memory is left."""

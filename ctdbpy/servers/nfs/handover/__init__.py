# SPDX-License-Identifier: GPL-3.0-or-later
"""Hands NFS clients' state from one server to the next. `core` decides, and `process` carries it out."""

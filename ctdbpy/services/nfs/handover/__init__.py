# SPDX-License-Identifier: GPL-3.0-or-later
"""Hands the state of NFS clients from one server to the next. `core` decides, and `agent` carries it out."""

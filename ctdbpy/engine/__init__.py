# SPDX-License-Identifier: GPL-3.0-or-later
"""The record engine: the compiled code path that migrates records between nodes and routes packets."""

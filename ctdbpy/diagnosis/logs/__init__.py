# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads the logs of a node for its administrators, without the secrets in them."""

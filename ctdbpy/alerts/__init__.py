# SPDX-License-Identifier: GPL-3.0-or-later
"""Alerts: which messages are due, their receivers, and the delivery to them."""

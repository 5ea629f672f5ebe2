# SPDX-License-Identifier: GPL-3.0-or-later
"""The receivers of alerts, and the delivery to them. `alerts` decides what they are told."""

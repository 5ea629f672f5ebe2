# SPDX-License-Identifier: GPL-3.0-or-later
"""The receivers of alerts, and the delivery to them. `admin.alerts` decides what they are told."""

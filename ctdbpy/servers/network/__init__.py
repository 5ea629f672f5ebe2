# SPDX-License-Identifier: GPL-3.0-or-later
"""LVS, the NAT gateway and policy routing."""

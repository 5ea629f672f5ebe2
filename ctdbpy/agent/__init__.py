# SPDX-License-Identifier: GPL-3.0-or-later
"""The node's agent: one resident process that forks a child for each event, node action and job."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""The parts of `core.state.State`: facts, roles, policies, and the history of nodes."""

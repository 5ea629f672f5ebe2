# SPDX-License-Identifier: GPL-3.0-or-later
"""The values of which `core.state.State` is made: facts, roles, policies, and the history of nodes."""

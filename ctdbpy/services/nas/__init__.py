# SPDX-License-Identifier: GPL-3.0-or-later
"""The desired state of the NAS, and how each node makes it so. See docs/internals/desired-state.md."""

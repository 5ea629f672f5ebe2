# SPDX-License-Identifier: GPL-3.0-or-later
"""The hand-over as a pure state machine. Read `machine` first; docs/internals/nfs.md explains the rules."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl migrate`: `coordinator` runs an `agent` on each node, through `sessions`."""

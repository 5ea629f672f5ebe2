# SPDX-License-Identifier: GPL-3.0-or-later
"""Sets up a new cluster: `ctdbctl cluster init`."""

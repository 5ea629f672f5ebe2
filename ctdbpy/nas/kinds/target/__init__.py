# SPDX-License-Identifier: GPL-3.0-or-later
"""iSCSI targets and their LUNs. `model` has the values, and `kind` leads to all else."""

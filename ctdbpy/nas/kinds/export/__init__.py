# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS exports. `model` has the value, and `kind` leads to all else."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""SMB shares. `model` has the value, and `kind` leads to all else."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster's local users and groups. `model` has the values, and `kind` leads to all else."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes of the configuration and of the cluster keys while a node runs."""

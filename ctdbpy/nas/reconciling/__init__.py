# SPDX-License-Identifier: GPL-3.0-or-later
"""How a node makes the desired state real, and when."""

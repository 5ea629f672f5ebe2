# SPDX-License-Identifier: GPL-3.0-or-later
"""The manual's Python interface to the verdict, which `ctdbpy.diagnosis.health` makes."""

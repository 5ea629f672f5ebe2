# SPDX-License-Identifier: GPL-3.0-or-later
"""The real node behind `core.ports` and `core.observation`, which document the methods.

These adapters decide as little as they can, because only a lab runs them: the simulator has models here.
"""

# SPDX-License-Identifier: GPL-3.0-or-later
"""The faults that the simulator injects."""

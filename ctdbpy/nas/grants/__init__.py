# SPDX-License-Identifier: GPL-3.0-or-later
"""Feeds the model of effective access from the desired state, and carries out grants."""

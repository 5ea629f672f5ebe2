# SPDX-License-Identifier: GPL-3.0-or-later
"""The entry points of a node's services, under the names that all releases use. They contain no logic.

A process that still runs after an upgrade or a downgrade starts these files, or watches them.
"""

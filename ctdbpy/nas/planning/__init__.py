# SPDX-License-Identifier: GPL-3.0-or-later
"""What precedes a commit: the survey of the nodes, and the plan of the change."""

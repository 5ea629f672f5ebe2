# SPDX-License-Identifier: GPL-3.0-or-later
"""Whether the cluster serves its clients, and what an administrator has to fix."""

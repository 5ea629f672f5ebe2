# SPDX-License-Identifier: GPL-3.0-or-later
"""The processes and namespaces of which a lab is made."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""The node's part of the API: its process, and its copy of the logins."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""Who may use the API and the web UI."""

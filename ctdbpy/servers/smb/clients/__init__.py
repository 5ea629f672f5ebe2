# SPDX-License-Identifier: GPL-3.0-or-later
"""Who is connected, and which files are open. Only administrators' commands use this, no event."""

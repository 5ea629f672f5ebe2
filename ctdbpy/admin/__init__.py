# SPDX-License-Identifier: GPL-3.0-or-later
"""What administrators do with a cluster. `ctdbctl`, the API and the web UI all use this package."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""The web UI: an HTTP server, browser sessions, and live updates. `static` holds the front end."""

# SPDX-License-Identifier: GPL-3.0-or-later
"""The event loop: asyncio on top of the record engine's own poller."""

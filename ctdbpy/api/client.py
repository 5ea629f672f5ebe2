# SPDX-License-Identifier: GPL-3.0-or-later
"""The typed Python clients of the API: `Client` blocks, `AsyncClient` is for asyncio. See docs/api.md.

They live in `ctdbpy.client.remote`, because `ctdbctl --api` uses them, too.
"""

from __future__ import annotations

from ctdbpy.client.remote.blocking import Client
from ctdbpy.client.remote.credentials import Credentials
from ctdbpy.client.remote.following import Follower, Notice
from ctdbpy.client.remote.targets import ApiError
from ctdbpy.client.remote.waiting import AsyncClient

__all__ = ["ApiError", "AsyncClient", "Client", "Credentials", "Follower", "Notice"]

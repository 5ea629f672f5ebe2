# SPDX-License-Identifier: GPL-3.0-or-later
"""Typed clients of the API: `Client` blocks, `AsyncClient` is for asyncio. See docs/reference/api.md.

They live in `ctdbpy.admin.remote`, because `ctdbctl --api` uses them, too.
"""

from __future__ import annotations

from ctdbpy.admin.remote.aio import AsyncClient
from ctdbpy.admin.remote.blocking import Client
from ctdbpy.admin.remote.channels import ApiError
from ctdbpy.admin.remote.credentials import Credentials
from ctdbpy.admin.remote.watch import Follower, Notice

__all__ = ["ApiError", "AsyncClient", "Client", "Credentials", "Follower", "Notice"]

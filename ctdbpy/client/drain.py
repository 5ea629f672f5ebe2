# SPDX-License-Identifier: GPL-3.0-or-later
"""Takes a node out of service, and brings it back."""

from __future__ import annotations

from ctdbpy.maintenance.drain import drain, resume

__all__ = ["drain", "resume"]

# SPDX-License-Identifier: GPL-3.0-or-later
"""What entries need beside the document, for backups, restores, `dump` and `node add`."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, fields
from typing import Self


@dataclass(frozen=True, slots=True)
class Needs:
    """What one entry, or a whole document, needs of the hosts.

    Attributes:
        directories: On the cluster file system.
        files, secrets: On each node's own disk.
        addresses: Public addresses.
        quotas: The directories whose quota Samba's health check has to watch.
    """

    directories: Sequence[str] = ()
    files: Sequence[str] = ()
    secrets: Sequence[str] = ()
    addresses: Sequence[str] = ()
    quotas: Sequence[str] = ()

    @classmethod
    def union(cls, parts: Collection[Needs]) -> Self:
        """The needs of several entries together, each list sorted."""
        merged = {}
        for field in fields(cls):
            items = set()
            for part in parts:
                items.update(getattr(part, field.name))
            merged[field.name] = sorted(items)
        return cls(**merged)

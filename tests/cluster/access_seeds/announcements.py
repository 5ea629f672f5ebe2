# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds what a dry run has said about an attempt of a client."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable
from ipaddress import IPv4Network, ip_address
from pathlib import PurePosixPath

from ctdbpy.admin.commands.answers import AccessChange
from tests.cluster.access_seeds.case import EXPORTS, OFFICE, Case
from tests.cluster.access_seeds.clients import Attempt


class Announcements:
    """The changes of one dry run."""

    def __init__(self, case: Case, changes: Iterable[AccessChange]) -> None:
        self._case = case
        self._changes = defaultdict(list)
        names = {share.lower(): share for share in case.shares}
        for change in changes:
            share = names.get(change.share.lower())
            base = case.locate(share, ".") if share else PurePosixPath(change.share)
            creator, _, via = change.creator.partition(" via ")
            if via and change.protocol == "SMB":
                continue  # Clients use a new file only through the share in which it was made.
            for path in change.paths:
                attempt = Attempt(
                    via or change.share, change.user, change.protocol, "", change.right, path, creator
                )
                self._changes[_key(attempt, base / path)].append(change)

    def covering(self, attempt: Attempt) -> list[AccessChange]:
        """Those that are about this attempt, and about some hosts among which is its client."""
        found = self._changes[_key(attempt, self._case.locate(attempt.share, attempt.path))]
        return [each for each in found if ip_address(attempt.client) in _network(each.client)]

    def binding(self, attempt: Attempt) -> list[AccessChange]:
        """Those of `covering` from which no narrower rule can exempt the client."""
        return [each for each in self.covering(attempt) if self._is_narrowest(each.client, attempt)]

    def _is_narrowest(self, hosts: str, attempt: Attempt) -> bool:
        if not hosts:
            return attempt.client == OFFICE
        settings = self._case.texts if attempt.protocol == "SMB" else EXPORTS[self._case.export]
        named = map(_network, re.findall(r"\b10\.[\d./]*", f"{settings} {self._case.commands}"))
        lengths = [each.prefixlen for each in named if ip_address(attempt.client) in each]
        return _network(hosts).prefixlen >= max(lengths, default=0)


def _key(attempt: Attempt, path: PurePosixPath) -> tuple:
    """For NFS, a share matters only as the way by which a new file was made."""
    share = attempt.share.lower() if attempt.protocol == "SMB" or attempt.creator else ""
    return share, attempt.user, attempt.protocol, attempt.right, path, attempt.creator


def _network(hosts: str) -> IPv4Network:
    if hosts in ("", "*"):
        return IPv4Network("0.0.0.0/0")
    if hosts.endswith("."):
        count = hosts.count(".")
        return IPv4Network(f"{hosts}{'.'.join('0' * (4 - count))}/{8 * count}")
    return IPv4Network(hosts)

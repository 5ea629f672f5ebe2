# SPDX-License-Identifier: GPL-3.0-or-later
"""The job that keeps the names in the shares' lists in line with the domain. One node does it for all.

It gives the stored names their SIDs, follows renames, and reports the accounts that are gone. Release 0.5
would take the SIDs for changes by hand, so the shares go back to their names while such a node is connected.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from ctdbpy.client.connection import NoDaemon
from ctdbpy.client.nodes import Cluster, active, connected
from ctdbpy.client.quorum import profiles_of
from ctdbpy.conditions import codes
from ctdbpy.errors import ClientError, CtdbpyError
from ctdbpy.nas import store
from ctdbpy.nas.entries import SAMBA, WINBIND, Share
from ctdbpy.nas.hosts.local import local_host
from ctdbpy.nas.kinds.share import identities, writing
from ctdbpy.nas.subject import RENEW_DOMAIN_NAMES
from ctdbpy.runtime import jobs
from ctdbpy.runtime.declarations import Outcome
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.options import script_options
from ctdbpy.servers.domain import directory
from ctdbpy.servers.facts.domain_accounts import KnownAccounts
from ctdbpy.servers.smb import setup
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.wire.profiles import ACCOUNT_SIDS

_REPORTED_MAX: Final = 5


def role(node: Node) -> tuple[bool, bool]:
    """Whether this node does the job, and whether all nodes know SIDs. Raises ClientError."""
    with store.connect(node) as connection:
        nodes = Cluster(connection).nodes()
        profiles = profiles_of(connection)
        able = {pnn for pnn, each in profiles.items() if ACCOUNT_SIDS in each.features}
        is_chosen = connection.pnn == min(able.intersection(active(nodes)), default=None)
    return is_chosen, able.issuperset(profiles.keys() & connected(nodes))


def has_sids(node: Node) -> bool:
    """Whether shares may have SIDs. Raises CtdbpyError."""
    with suppress(NoDaemon):  # `serve` plans its first shares before the daemon runs.
        return role(node)[1]
    return False


def monitor(node: Node) -> None:
    """Have the job run if it is due, and pass its report on."""
    if node.is_enabled(WINBIND):
        jobs.follow(node, RENEW_DOMAIN_NAMES)


def run(node: Node) -> Outcome:
    """The job. Without a controller, it changes nothing, and its last report stays."""
    try:
        is_chosen, may_have_sids = role(node)
        shares = store.read(node).values(Share)
        if not (is_chosen and shares):
            return Outcome()
        if not may_have_sids:
            _update(node, shares, lambda share: replace(share, sids={}))
            return Outcome()
        with script_options(node, SAMBA) as samba_node:
            known = look_up(shares, setup.current_configuration(samba_node))
        _update(node, shares, partial(identities.followed, known=known))
    except (directory.NoController, ClientError):
        return Outcome(None)
    except CtdbpyError as error:
        return Outcome([codes.CHECK_FAILED(error=f"cannot look up the names that shares list: {error}")])
    conditions = []
    for share in shares:
        for name in identities.missing_accounts(share, known):
            conditions.append(codes.ACCOUNT_GONE(share=share.name, name=name))
    return Outcome(conditions[:_REPORTED_MAX])


def look_up(shares: list[Share], configuration: SambaConfiguration) -> KnownAccounts:
    """What the domain says of the names of these shares. Raises NoController, and ServiceError."""
    entries = {entry for share in shares for entry in identities.entries_of(share)}
    if not (entries and directory.is_member(configuration)):
        return KnownAccounts()
    directory.require_controller(configuration)
    stored = {sid for share in shares for sid in share.sids.values()}
    known = directory.look_up(entries, stored, configuration)
    if any(identities.missing_accounts(share, known) for share in shares):
        directory.require_controller(configuration)  # A lookup also fails if that has just gone away.
    return known


def _update(node: Node, shares: list[Share], update: Callable[[Share], Share]) -> None:
    """A share that a command has changed meanwhile waits for the next run."""
    changed = {share.key: share for share in shares if update(share) != share}
    if changed:
        with local_host(node) as host:
            writing.update_settled(
                host, lambda share: update(share) if changed.get(share.key) == share else share
            )

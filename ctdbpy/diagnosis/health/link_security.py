# SPDX-License-Identifier: GPL-3.0-or-later
"""Which links between nodes are secure, and what an administrator should know about that."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from ctdbpy.client.connection import Connection
from ctdbpy.client.names import format_pnns
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.quorum import profiles_of
from ctdbpy.diagnosis.checks.findings import format_nodes
from ctdbpy.wire.link_security import PLAIN, REFUSED, LinkSecurity, LinkStates
from ctdbpy.wire.profiles import Profile

#: What a host without the key can do as long as plain links are accepted.
DANGER = "any host that can use a node's private address can control the cluster and read its passwords"
NO_KEY = (
    f"links between nodes are not secure: {DANGER}. Run 'ctdbctl cluster key make', then 'ctdbctl cluster "
    "key push'"
)


def link_states(profile: Profile | None) -> LinkStates:
    """The link states in a node's profile. Releases without TLS report none."""
    found = None if profile is None else LinkStates.parse(profile.get("security"), profile.get("links"))
    return found or LinkStates()


def link_of(profiles: Mapping[int, Profile], own: int, pnn: int) -> str | None:
    """The state of the link to another node: `secure`, `plain` or `refused`. None without a link.

    own: the number of this node. A link is secure only if both nodes say so.
    """
    ours, theirs = link_states(profiles.get(own)), profiles.get(pnn)
    state = ours.of(pnn)
    # A node that has just connected may not have sent its profile yet.
    if state is None or state == REFUSED or theirs is None or not theirs.get("links"):
        return state
    return link_states(theirs).of(own) or state


def security_notes(profiles: Mapping[int, Profile], own: int, connected: Collection[int]) -> Iterator[str]:
    """What still has to be done to keep out hosts without the key.

    connected: the other nodes with a link to this one.
    """
    if own not in profiles:
        return  # The daemon has just started, and does not say yet whether it has a key.
    if not (link_states(profiles[own]).has_key or profiles[own].get("keys")):
        yield NO_KEY
        return
    if plain := [pnn for pnn in connected if link_of(profiles, own, pnn) == PLAIN]:
        yield (
            f"the link with node {format_pnns(plain)} is plain, because that node has no cluster key, or "
            f"runs a release without secure links: {DANGER}"
        )
        return
    accepting_plain = [
        pnn
        for pnn in (own, *connected)
        # The profile of a node that has just connected may not have arrived yet.
        if pnn in profiles and link_states(profiles[pnn]).security is not LinkSecurity.REQUIRE
    ]
    if accepting_plain:
        yield (
            f"all links are secure, but plain ones are still accepted by {format_nodes(accepting_plain)}: "
            "set 'link security' to 'require' under 'settings: cluster:'"
        )


def query_security_notes(connection: Connection) -> list[str]:
    """`security_notes` for the node of this connection. Raises ClientError."""
    others = [pnn for pnn in connected(Cluster(connection).nodes()) if pnn != connection.pnn]
    return list(security_notes(profiles_of(connection), connection.pnn, others))

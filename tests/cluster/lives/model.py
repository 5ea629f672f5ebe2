# SPDX-License-Identifier: GPL-3.0-or-later
"""What the manual promises after the steps so far. Nothing here asks or imports the product."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum


class Failure(Exception):
    """The product has broken a promise."""


@dataclass
class Cluster:
    """The hosts, and when they have to serve.

    Source: docs/concepts/quorum.md, and "Who waits after a start" in docs/reference/databases.md.
    """

    #: The site of each host that is a node, and of each public address. Without sites it is "".
    nodes: dict[str, str] = field(default_factory=dict)
    addresses: dict[str, str] = field(default_factory=dict)
    main_site: str = ""
    #: Hosts without power, and the nodes among them that never return.
    off: set[str] = field(default_factory=set)
    lost: set[str] = field(default_factory=set)
    #: Hosts that were nodes, and still have their files.
    removed: set[str] = field(default_factory=set)
    arbiter: str = ""
    has_lock: bool = False
    #: The lock is the quorum for any number of nodes.
    prefers_lock: bool = False
    #: If not, the cluster may still serve, or wait for a node.
    must_serve: bool = False
    #: The nodes of the main site that ran when it last had to. They have all changes.
    served_last: set[str] = field(default_factory=set)

    @property
    def up(self):
        return [host for host in self.nodes if host not in self.off]

    @property
    def resting(self):
        """The nodes that are off, and can be started."""
        return [host for host in self.nodes if host in self.off - self.lost]

    @property
    def voters(self):
        return [host for host, site in self.nodes.items() if site == self.main_site]

    @property
    def voters_up(self):
        return [host for host in self.voters if host not in self.off]

    @property
    def is_whole(self):
        return self.must_serve and self.up == list(self.nodes) and self.arbiter not in self.off

    @property
    def served_addresses(self):
        sites = {self.nodes[host] for host in self.up}
        return [address for address, site in self.addresses.items() if site in sites]

    @property
    def lock_decides(self):
        return self.prefers_lock or (self.has_lock and len(self.voters) <= 2 and not self.arbiter)

    def has_quorum(self, without=""):
        votes = len(set(self.voters_up) - {without})
        if self.lock_decides:
            return votes > 0
        if len(self.voters) == 2 and self.arbiter and self.arbiter not in self.off:
            return votes > 0
        return 2 * votes > len(self.voters)

    def update(self):
        """Call this after each change of the hosts."""
        self.must_serve = self.has_quorum() and (self.must_serve or self._may_start())
        if self.must_serve:
            self.served_last = set(self.voters_up)

    def forget(self, host):
        del self.nodes[host]
        self.served_last.discard(host)
        self.lost.discard(host)

    def _may_start(self):
        if {self.nodes[host] for host in self.up} != set(self.nodes.values()):
            return False
        if self.lock_decides:
            return self.served_last <= set(self.up)
        return bool(self.served_last & set(self.up))


class Right(IntEnum):
    NO_LOGIN = 0
    NONE = 1
    READ = 2
    WRITE = 3


@dataclass
class User:
    password: str
    is_enabled: bool = True
    #: With their @.
    groups: set[str] = field(default_factory=set)


@dataclass
class Access:
    """What a backup holds. shares: for each, the rights that its lists give to users and groups."""

    users: dict[str, User] = field(default_factory=dict)
    groups: list[str] = field(default_factory=list)
    shares: dict[str, dict[str, Right]] = field(default_factory=dict)

    def right(self, name, rights):
        """What these rights of accounts give a user. A reader stays one, whatever its groups may do."""
        user = self.users.get(name)
        if user is None or not user.is_enabled:
            return Right.NO_LOGIN
        of_groups = [rights.get(group, Right.NONE) for group in user.groups]
        return rights.get(name, max(of_groups, default=Right.NONE))

# SPDX-License-Identifier: GPL-3.0-or-later
"""How an NFS server admits a client to an export, and as whom its users then work.

The server believes the ids that a client sends. The model assumes that these are the user's ids on the nodes.

Source: exports(5).
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar, Final

from ctdbpy.nas.access.model.clients import Client
from ctdbpy.nas.access.model.decisions import Decision, allowed, refused, unknown
from ctdbpy.nas.access.model.people import Accounts, Person
from ctdbpy.nas.access.model.permissions import Credentials, NfsChecks
from ctdbpy.nas.access.model.sessions import Parts, Session
from ctdbpy.servers.nfs.client_rules import NOBODY, Rule

#: A call without Kerberos has room for the primary group and 16 more.
_GROUPS_MAX: Final = 17
_NO_OBJECTION: Final = allowed("")


@dataclass(frozen=True, slots=True)
class NfsExport:
    """An export as it is served. rules: in the order in which they apply. doubt: why these are not all."""

    PROTOCOL: ClassVar = "NFS"

    top: Parts
    rules: tuple[Rule, ...]
    manages_gids: bool = False
    doubt: str = ""
    checks: NfsChecks = NfsChecks.KERNEL
    is_nested: bool = False

    def connect(self, person: Person, client: Client | None, _accounts: Accounts) -> Session:
        """The session that a user of this client gets."""
        assert client is not None, "each client can have its own rule"
        admission, rule = self._find_rule(client)
        session = Session(admission, admission, admission, admission, person.credentials, len(self.top))
        if rule is None:
            return session
        if rule.read_only:
            session = replace(session, writing=refused(f"the export's rule for '{rule.host}' is read-only"))
        identity, credentials = self._identity(person.credentials, rule)
        return replace(session, identity=identity, credentials=replace(credentials, nfs_checks=self.checks))

    def check_names(self, _parts: Parts) -> Decision:
        return _NO_OBJECTION

    def _find_rule(self, client: Client) -> tuple[Decision, Rule | None]:
        if self.doubt:
            return unknown(self.doubt), None
        for rule in self.rules:
            is_match = rule.host == client.label or rule.matches(client.address, client.names)
            if is_match:
                return allowed(f"the export has a rule for '{rule.host}'"), rule
            if is_match is None and not client.is_sample:
                return unknown(f"the export has a rule for '{rule.host}', whose hosts are not known"), None
        return refused("the export has no rule for the client"), None

    def _identity(self, own: Credentials, rule: Rule) -> tuple[Decision, Credentials]:
        uid = NOBODY if rule.anonuid is None else rule.anonuid
        gid = NOBODY if rule.anongid is None else rule.anongid
        if rule.all_squash or (rule.root_squash and own.uid == 0):
            anonymous = Credentials(uid, gid, frozenset({gid}))
            return allowed(f"the export squashes the user to uid {uid}"), anonymous
        if len(own.gids) > _GROUPS_MAX and not self.manages_gids and "sys" in (rule.sec or "sys"):
            return unknown("a client sends only 16 of the user's groups; see 'export set --manage-gids'"), own
        if rule.root_squash and 0 in own.gids:
            return _NO_OBJECTION, replace(own, gid=own.gid or gid, gids=own.gids - {0} | {gid})
        return _NO_OBJECTION, own

# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares everybody's access before and after a change, file by file.

Most files of a tree have the same permissions as many others. So each kind of file is evaluated once.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, islice, product
from typing import Final, Generic, NamedTuple, Protocol, TypeVar

from ctdbpy.nas.access.model import files, new_files
from ctdbpy.nas.access.model.clients import Client, samples
from ctdbpy.nas.access.model.decisions import Decision, Right, Verdict, all_of
from ctdbpy.nas.access.model.effects import Effect, Goal, Miss, Report
from ctdbpy.nas.access.model.nfs import NfsExport
from ctdbpy.nas.access.model.people import GUESTS, Accounts, Login, Person
from ctdbpy.nas.access.model.permissions import NfsChecks, Permissions
from ctdbpy.nas.access.model.sessions import (
    REMEMBERED_MAX,
    Location,
    Parts,
    Session,
    format_path,
    is_within,
)
from ctdbpy.nas.access.model.smb import SmbShare
from ctdbpy.servers.storage.acls import Account, Trustee

#: In each folder, the files that so many users could make are compared.
_CREATORS_MAX: Final = 10
_NOT_COMPARED: Final = "only --dry-run checks the files of another share or export"

_T = TypeVar("_T")
Server = SmbShare | NfsExport


class Pair(NamedTuple, Generic[_T]):
    before: _T
    after: _T


class Population(Protocol):
    """The users whose access is compared."""

    @property
    def accounts(self) -> Pair[Accounts]: ...

    def names(self, files: Iterable[Permissions]) -> list[str]:
        """The users and stand-ins who matter for these files. Real users come first."""

    def find(self, name: str) -> Pair[Person]: ...

    def known_accounts(self) -> frozenset[Account]:
        """The ids and SIDs of all persons who were found so far, and of their groups."""

    def is_meant(self, name: str, subject: str) -> bool:
        """Whether a person is this user, or is in this @group."""


@dataclass(frozen=True, slots=True, eq=False)
class Route:
    """One way to files: a share or an export, from one kind of client.

    share, base: the name under which its results appear, and the directory to which their paths are relative.
    """

    servers: Pair[Server]
    client: Client | None
    share: str
    base: Parts

    @property
    def top(self) -> Parts:
        return self.servers.before.top

    @property
    def protocol(self) -> str:
        return self.servers.before.PROTOCOL

    @property
    def client_label(self) -> str:
        label = self.client.label if self.client else ""
        if isinstance(self.servers.before, NfsExport) and self.servers.before.is_nested:
            return f"{label} via {format_path(self.top)}"
        return label

    def is_for(self, name: str) -> bool:
        """NFS has no guests."""
        return name != GUESTS or self.protocol == SmbShare.PROTOCOL

    def relative(self, parts: Parts) -> str:
        return "/".join(parts[len(self.base) :]) or "."


def smb_routes(before: SmbShare, after: SmbShare, client: Client | None = None) -> list[Route]:
    """The routes of a share. Its clients are told apart only if the change concerns them."""
    clients: Sequence[Client | None] = [client]
    if before.host_lists != after.host_lists:
        clients = samples(chain(*before.host_lists, *after.host_lists, *before.global_host_lists))
    return [Route(Pair(before, after), each, before.name, before.top) for each in clients]


def nfs_routes(
    exports: Pair[NfsExport], share: str, base: Parts, client: Client | None = None
) -> list[Route]:
    """The routes of an export: for one client, or else for the hosts of each rule."""
    hosts = [rule.host for export in exports for rule in export.rules]
    clients = [client] if client else [each for each in samples(hosts) if each.label in hosts or not hosts]
    return [Route(Pair(*exports), each, share, base) for each in clients]


def routes_to(parts: Parts, routes: Iterable[Route]) -> list[Route]:
    """The routes that lead to a file. An NFS client keeps the rights of its mount inside a nested export."""
    return [each for each in routes if is_within(parts, each.top)]


def decide(
    server: Server, session: Session, location: Location, right: Right, accounts: Accounts
) -> Decision:
    """The effective access of a session."""
    return all_of(server.check_names(location.parts), session.decide(location, right, accounts.name_of))


def _decide_when_ready(
    server: Server,
    person: Person,
    client: Client | None,
    location: Location,
    right: Right,
    accounts: Accounts,
) -> Decision:
    """The effective access once the user has a password, and the share is available."""
    if isinstance(server, SmbShare):
        server = replace(server, parameters={**server.parameters, "available": "Yes"})
    if person.login is not Login.GUEST:
        person = replace(person, login=Login.ENABLED)
    return decide(server, server.connect(person, client, accounts), location, right, accounts)


@dataclass(slots=True)
class Comparison:
    """Adds the differences of the files below one directory to a report.

    Attributes:
        share: The share or export that the goals are about.
        subject: The user or @group that the command names, or "".
        twins: The other shares of the same directory. All that changes through them is a side effect.
        unknown: Why some access is unknown both before and after, or "".
    """

    report: Report
    routes: Sequence[Route]
    population: Population
    share: str
    subject: str = ""
    goals: Sequence[Goal] = ()
    twins: Collection[str] = ()
    unknown: str = ""
    _sessions: dict[tuple[Route, str], Pair[Session]] = field(default_factory=dict)
    _known: dict[object, list[tuple[Route, Effect | Miss]]] = field(default_factory=dict)

    def add(self, file: Pair[Location], *, is_left_alone: bool = False) -> None:
        """Compare one file. is_left_alone: the command does not mean to open it."""
        parts = file.before.parts
        routes = routes_to(parts, self.routes)
        offered = tuple(server.check_names(parts).verdict for route in routes for server in route.servers)
        circumstances = (tuple(routes), offered, is_left_alone)
        exact = (file.before.chain, file.after.chain, circumstances)
        findings = self._known.get(exact)
        if findings is None:
            if len(self._known) > REMEMBERED_MAX:
                self._known.clear()
            kind = (self._kind_of(file, routes), circumstances)
            if kind not in self._known:
                self._known[kind] = list(self._evaluate(file, routes, is_left_alone=is_left_alone))
            findings = self._known[exact] = self._known[kind]
        for route, finding in findings:
            self.report.add(finding, route.relative(parts))

    def doubts_below(self, folder: Location) -> Iterator[Miss]:
        """The rights that have to go, and may remain on the files of a folder that are not compared."""
        names, name_of = self.population.names(folder.chain), self.population.accounts.after.name_of
        taken = [goal for goal in self.goals if goal.wanted is Verdict.NO]
        for goal, route, name in product(taken, routes_to(folder.parts, self.routes), names):
            if route.share == self.share and route.is_for(name) and self._concerns(goal, name):
                session = self._connect(route, name).after
                verdicts = session.setting(goal.right).verdict, session.may_pass(folder.chain, name_of)
                if Verdict.NO not in verdicts:
                    yield Miss(route.share, name, route.protocol, goal.right, Verdict.UNKNOWN, _NOT_COMPARED)

    def outdated_sessions(self) -> Iterator[Person]:
        """The users whose connection to the share would keep a right or an id that a new one lacks."""
        own = [each for each in self.routes if each.share == self.share and each.client is None]
        for route, name in product(own, self.population.names(())):
            before, after = self._connect(route, name)
            if before.has_more_than(after):
                yield self.population.find(name).before

    def find_obstacle(self, top: Location, goal: Goal) -> str:
        """Why none of a goal's users would get its result at the top of the share, or ""."""
        causes = []
        for name in self.population.names(top.chain):
            if self.population.is_meant(name, goal.subject):
                decision = self.foresee(name, top, goal.right)
                if decision.verdict in (goal.wanted, Verdict.UNKNOWN):
                    return ""
                causes.append(decision.cause)
        return causes[0] if causes else ""

    def foresee(self, name: str, top: Location, right: Right) -> Decision:
        """The access by SMB after the change, once the user has a password and the share is available."""
        share = self.routes[0].servers.after
        assert isinstance(share, SmbShare), "a share's own route comes first"
        person, accounts = self.population.find(name).after, self.population.accounts.after
        return _decide_when_ready(share, person, None, top, right, accounts)

    def could_write(self, name: str, top: Location) -> bool:
        """Like `foresee`, but before the change. In doubt, and for NFS, the user's own ids decide."""
        person, accounts = self.population.find(name).before, self.population.accounts.before
        by_own_ids = files.check(top.chain[-1], person.credentials, Right.WRITE, None, str).verdict
        for route in routes_to(top.parts, self.routes):
            if route.share == self.share and route.is_for(name):
                server = route.servers.before
                verdict = _decide_when_ready(server, person, route.client, top, Right.WRITE, accounts).verdict
                if verdict is Verdict.YES and isinstance(server, SmbShare):
                    return True
                if Verdict.NO not in (verdict, by_own_ids):
                    return True
        return False

    def may_concern_others(self, top: Location, trustees: Collection[Trustee]) -> bool:
        """Whether a change of these accounts' entries can change what somebody else can do."""
        for route, name in product(self.routes, self.population.names(top.chain)):
            if self.population.is_meant(name, self.subject) or not route.is_for(name):
                continue
            who = self._connect(route, name).after.credentials
            if any(each.id in (who.gids if each.is_group else {who.uid}) for each in trustees):
                return True
            if who.nfs_checks is NfsChecks.MODE:
                return True  # It takes the mask for the rights of the file's group.
        return bool(self.twins)

    def keeps_setting(self, share: str, name: str, right: Right) -> bool:
        """Whether the new settings of a share may still give a user a right."""
        routes = [each for each in self.routes if (each.share, each.protocol) == (share, SmbShare.PROTOCOL)]
        return any(
            self._connect(each, name).after.setting(right).verdict is not Verdict.NO for each in routes
        )

    def _kind_of(self, file: Pair[Location], routes: list[Route]) -> object:
        """Files are of one kind if they have the same permissions, and the same users can get to them."""
        names = self.population.names(file.before.chain + file.after.chain)
        name_of = self.population.accounts.before.name_of
        passages = []
        for route, name in product(routes, names):
            for session, location in zip(self._connect(route, name), file, strict=True):
                passages.append(session.may_pass(location.chain[:-1], name_of))
        tops = tuple(route.top == file.before.parts for route in routes)
        # Its folder decides about deleting.
        return file.before.chain[-2:], file.after.chain[-2:], tuple(names), tuple(passages), tops

    def _evaluate(
        self, file: Pair[Location], routes: list[Route], *, is_left_alone: bool
    ) -> Iterator[tuple[Route, Effect | Miss]]:
        names = self.population.names(file.before.chain + file.after.chain)
        yield from self._compare(file, routes, names)
        for goal in self.goals:
            is_waived = is_left_alone and goal.wanted is Verdict.YES
            if goal.right in _rights_on(file.before, is_new=False) and not is_waived:
                yield from self._check_goal(file, routes, names, goal)
        if file.before.chain and file.before.chain[-1].is_directory:
            yield from self._compare_new_files(file, routes, names)

    def _compare(
        self, file: Pair[Location], routes: list[Route], names: list[str], creator: str = ""
    ) -> Iterator[tuple[Route, Effect]]:
        for route, name, right in product(routes, names, _rights_on(file.before, is_new=bool(creator))):
            if not route.is_for(name):
                continue
            decisions = self._decide(route, name, file, right)
            before, after = (each.verdict for each in decisions)
            if before is after is Verdict.UNKNOWN and not self.unknown:
                self.unknown = decisions.after.cause
                if creator and not file.after.chain:
                    self.unknown = (
                        f"the permissions of the files that '{creator}' makes later cannot be foreseen"
                    )
            if before is not after:
                is_other = bool(self.subject) and not self.population.is_meant(name, self.subject)
                is_other = is_other or route.share in self.twins
                where = (route.share, name, route.protocol, route.client_label)
                yield route, Effect(*where, right, before, after, creator, is_other)

    def _check_goal(
        self, file: Pair[Location], routes: list[Route], names: list[str], goal: Goal
    ) -> Iterator[tuple[Route, Miss]]:
        """A right has to come by SMB, but it has to go by both protocols."""
        meant = [name for name in names if self._concerns(goal, name)]
        for route, name in product(routes, meant):
            if route.share != self.share or not route.is_for(name):
                continue
            if goal.wanted is Verdict.YES and route.client is not None:
                continue
            decision = self._decide(route, name, file, goal.right).after
            if decision.verdict is not goal.wanted:
                yield (
                    route,
                    Miss(route.share, name, route.protocol, goal.right, decision.verdict, decision.cause),
                )

    def _concerns(self, goal: Goal, name: str) -> bool:
        return not goal.subject or self.population.is_meant(name, goal.subject)

    def _compare_new_files(
        self, folder: Pair[Location], routes: list[Route], names: list[str]
    ) -> Iterator[tuple[Route, Effect]]:
        """Compare what is made through each share that has the folder, because each has its own masks."""
        smb = [each for each in routes if each.protocol == SmbShare.PROTOCOL]
        for share in dict.fromkeys(each.share for each in smb):
            ways = [each for each in smb if each.share == share]
            for name, file in islice(self._new_files(folder, ways, names), _CREATORS_MAX):
                for route in routes:
                    creator = name if route.share == share else f"{name} via {share}"
                    yield from self._compare(file, [route], names, creator)

    def _new_files(
        self, folder: Pair[Location], routes: list[Route], names: list[str]
    ) -> Iterator[tuple[str, Pair[Location]]]:
        """For each user who can create a file in a folder before and after, or may: that file."""
        for name in names:
            for route in routes:
                decisions = self._decide(route, name, folder, Right.WRITE)
                if all(each.verdict is not Verdict.NO for each in decisions):
                    yield name, Pair(*map(self._new_file, folder, self._connect(route, name)))
                    break

    def _new_file(self, folder: Location, creator: Session) -> Location:
        if creator.identity.verdict is not Verdict.YES:
            return Location((*folder.parts, "new"), ())
        who = replace(creator.credentials, accounts=self.population.known_accounts())
        created = new_files.create(folder.chain[-1], who, creator.smb, is_directory=False)
        return Location((*folder.parts, "new"), (*folder.chain, created) if created else ())

    def _decide(self, route: Route, name: str, file: Pair[Location], right: Right) -> Pair[Decision]:
        sessions, accounts = self._connect(route, name), self.population.accounts
        return Pair(
            decide(route.servers.before, sessions.before, file.before, right, accounts.before),
            decide(route.servers.after, sessions.after, file.after, right, accounts.after),
        )

    def _connect(self, route: Route, name: str) -> Pair[Session]:
        if (route, name) not in self._sessions:
            person, accounts = self.population.find(name), self.population.accounts
            self._sessions[route, name] = Pair(
                route.servers.before.connect(person.before, route.client, accounts.before),
                route.servers.after.connect(person.after, route.client, accounts.after),
            )
        return self._sessions[route, name]


def _rights_on(file: Location, *, is_new: bool) -> Iterable[Right]:
    """The rights to compare. Deleting is compared for the plain files that exist."""
    if is_new or not file.chain or file.chain[-1].is_directory:
        return Right.READ, Right.WRITE
    return Right

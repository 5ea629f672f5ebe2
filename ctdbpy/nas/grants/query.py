# SPDX-License-Identifier: GPL-3.0-or-later
"""The node actions behind `ctdbctl share access`."""

from __future__ import annotations

import pwd
import re
import stat
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import cache
from itertools import product
from typing import Any, Final

from ctdbpy.errors import CtdbpyError, InvalidArgument, NotFound, ServiceError
from ctdbpy.nas import store
from ctdbpy.nas.access import tree_permissions
from ctdbpy.nas.access.connections import client_at
from ctdbpy.nas.access.model import share_acl
from ctdbpy.nas.access.model.comparison import Pair, Route, decide, nfs_routes, routes_to, smb_routes
from ctdbpy.nas.access.model.decisions import Right
from ctdbpy.nas.access.model.people import Login, Person
from ctdbpy.nas.access.model.sessions import Location, Parts, format_path, is_within, split_path
from ctdbpy.nas.access.model.smb import SmbShare
from ctdbpy.nas.access.population import NodePopulation
from ctdbpy.nas.access.samba_databases import read_share_permissions
from ctdbpy.nas.grants import directories
from ctdbpy.nas.grants.messages import Row, Rows
from ctdbpy.nas.grants.snapshot import Snapshot
from ctdbpy.nas.kinds.share.model import HOMES
from ctdbpy.runtime import typed_json
from ctdbpy.runtime.node import Node
from ctdbpy.servers.domain import directory
from ctdbpy.servers.facts.domain_accounts import DOMAIN_SID
from ctdbpy.servers.smb.accounts import by_id, name_of_sid
from ctdbpy.servers.storage.shared_directory import OpenDirectory

#: The answer has to fit into the result of a node action, and into its timeout.
_ROWS_MAX: Final = 3000
_TIMEOUT_S: Final = 30


def query(node: Node, *, share: str, user: str, path: str, client: str, is_recursive: bool) -> Any:
    """The `Rows` of one user or of all, for a path of a share. client: an address, or "" for any."""
    deadline_s = time.monotonic() + _TIMEOUT_S
    snapshot = Snapshot.read_for_command(node)
    accounts, served = snapshot.accounts, snapshot.share(share)
    answer = Rows(served.name)
    population = NodePopulation(accounts, accounts, served.lists.entries)
    if user:
        if accounts.user(user) is None and not user.startswith(("@", "(")):
            user = accounts.username_map.account_of(user)
        served = _for_user(served, population.find(user).before)
    if not client and any(served.host_lists):
        answer.warnings.append("the share admits only some client hosts; give --client to ask for one")

    routes = _routes(snapshot, served, client)
    find = cache(lambda name: _with_domain_login(snapshot, population.find(name).before, answer))
    for location in _locations(snapshot, served, _parse_path(path, served.top), answer):
        if len(answer.rows) > _ROWS_MAX or time.monotonic() > deadline_s:
            answer.warnings.append("there are more files; ask for one user, or for a folder further down")
            break
        names = [user] if user else population.names(location.chain[len(served.top) :])
        for name, route in product(names, routes_to(location.parts, routes)):
            if route.is_for(name):
                answer.rows.append(_row(snapshot, route, find(name), location))
        if not is_recursive:
            break
    return typed_json.encode(answer)


def list_share_permissions(node: Node) -> dict[str, bool]:
    """For each share whose own permissions limit some user, by name in lower case: whether any may write."""
    with store.connect(node) as connection:
        descriptors = read_share_permissions(connection)
    return {
        name: share_acl.has_writers(each) for name, each in descriptors.items() if share_acl.has_limits(each)
    }


def _with_domain_login(snapshot: Snapshot, person: Person, answer: Rows) -> Person:
    """Only its controller knows whether a domain's account is disabled."""
    if person.is_stand_in or person.login is not Login.ENABLED or not snapshot.accounts.is_in_domain:
        return person
    sid = by_id(person.credentials.uid, is_group=False).sid
    if not DOMAIN_SID.fullmatch(sid) or person.name.lower() in snapshot.accounts.samba.users:
        return person
    try:
        domain = directory.domain_in(name_of_sid(sid), snapshot.configuration)
        if directory.read_user(sid, domain).is_disabled:
            return replace(person, login=Login.DISABLED)
    except ServiceError as error:
        answer.warnings.append(f"the account '{person.name}' may be disabled: {error}")
    return person


def _row(snapshot: Snapshot, route: Route, person: Person, location: Location) -> Row:
    server = route.servers.before
    session = server.connect(person, route.client, snapshot.accounts)
    decisions = [decide(server, session, location, right, snapshot.accounts) for right in Right]
    return Row(person.name, route.relative(location.parts), route.protocol, route.client_label, *decisions)


def _routes(snapshot: Snapshot, share: SmbShare, address: str) -> list[Route]:
    exports = [snapshot.exports[each] for each in snapshot.exports_near(share.top) if share.top]
    client = None
    if address:
        has_names = any(re.search("[g-zG-Z]", rule.host) for export in exports for rule in export.rules)
        client = client_at(address, needs_name=has_names or share.parameters["hostname lookups"] == "Yes")
    routes = smb_routes(share, share, client)
    for export in exports:
        routes += nfs_routes(Pair(export, export), share.name, share.top, client)
    return routes


def _for_user(share: SmbShare, person: Person) -> SmbShare:
    """The share with the name and the directory that it has for one user."""
    with suppress(KeyError):
        home = pwd.getpwnam(person.name).pw_dir
        path = format_path(share.top)
        if share.name.lower() == HOMES:
            share = replace(share, name=person.name)
            path = path if share.top else home
        path = path.replace("%S", share.name).replace("%U", person.name.rpartition("\\")[2].lower())
        if not share.parameters["force user"]:
            path = path.replace("%u", person.name).replace("%H", home)
        return replace(share, top=split_path(path))
    return share


def _parse_path(path: str, top: Parts) -> Parts:
    """The names below a share's top. The path is relative to that, or is one of the nodes."""
    parts = split_path(path if "/" in path else path.replace("\\", "/"))
    if ".." in parts or "\0" in path:
        raise InvalidArgument(f"cannot use the path {path!r}: give one inside the share, without '..'")
    if path.startswith("/") and is_within(parts, top):
        return parts[len(top) :]
    return parts


def _locations(snapshot: Snapshot, share: SmbShare, below: Parts, answer: Rows) -> Iterator[Location]:
    """A file of a share, and then all that are below it. Raises NotFound."""
    location = snapshot.configuration.location_of(answer.share)
    with ExitStack() as stack:
        try:
            file = stack.enter_context(directories.opened(snapshot.node, share.top, location))
        except CtdbpyError as error:
            answer.warnings.append(str(error))
            yield Location(share.top + below, ())
            return
        parts, parents = share.top, directories.read_parents(share.top, location)
        for name in below:
            parents += (tree_permissions.read_permissions(file),)
            parts += (_find_name(file, name, parts),)
            file = stack.enter_context(file.child(parts[-1]))
        for visit in tree_permissions.walk(file):
            yield Location(parts + visit.place, parents + visit.before if visit.is_readable else ())


def _find_name(folder: OpenDirectory, name: str, parts: Parts) -> str:
    """A name as the folder spells it, because SMB clients ignore the case."""
    names = folder.names() if stat.S_ISDIR(folder.status().st_mode) else []
    if name in names:
        return name
    for each in names:
        if each.casefold() == name.casefold():
            return each
    raise NotFound(f"cannot find a file or folder {name!r} in {format_path(parts)!r}; links are not followed")

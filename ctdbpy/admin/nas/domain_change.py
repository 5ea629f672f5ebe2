# SPDX-License-Identifier: GPL-3.0-or-later
"""Joins a domain and leaves it. All methods raise ClientError.

The command does what needs the administrator's password. The nodes do the rest, and `nas.domain.completion`
ends the change if the command does not.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final, ParamSpec, TypeVar

from ctdbpy.admin.nas import change
from ctdbpy.client.connection import TimeUp
from ctdbpy.client.nodes import Cluster, absent, active, connected
from ctdbpy.errors import ClientError
from ctdbpy.nas.audit.comparison import compare_entries
from ctdbpy.nas.audit.model import HIDDEN
from ctdbpy.nas.audit.submission import submit
from ctdbpy.nas.domain.completion import as_entries
from ctdbpy.nas.entries import WINBIND, SambaSetup, Service, select
from ctdbpy.nas.subject import FINISH_MEMBERSHIP
from ctdbpy.runtime.declarations import Action
from ctdbpy.runtime.node_actions import require_all, run_on_node, run_on_nodes
from ctdbpy.servers.domain import follower, health, steps
from ctdbpy.servers.domain.ads import Login
from ctdbpy.servers.domain.membership import Membership, completed, dns_name
from ctdbpy.servers.domain.subject import (
    CHECK_HOST,
    CHECK_MEMBERSHIP,
    DISCOVER_DOMAIN,
    FOLLOW_MEMBERSHIP,
    FREE_NAME,
    HAS_ACCOUNT,
    JOIN_DOMAIN,
    LEAVE_DOMAIN,
    PLAN_SETTINGS,
    RECONNECT_WINBIND,
    REGISTER_NAME,
    REPLACE_MEMBERSHIP,
    STORE_SETTINGS,
)

_P = ParamSpec("_P")
_R = TypeVar("_R")

INCOMPLETE: Final = (
    "another join or leave is running; if it was interrupted, run 'ctdbctl domain leave --force'"
)
#: A new account takes some 15 s to reach the other controllers of its site.
_REPLICATION_TIMEOUT_S: Final = 30.0


class MembershipChange:
    """One join or leave. `record` is the stored record, and `notes` are for the administrator."""

    def __init__(self, cluster: Cluster, login: Login) -> None:
        self._cluster = Cluster(cluster.connection, limit_s=_REPLICATION_TIMEOUT_S, progress=cluster.progress)
        self._login = login
        self._limit_s = cluster.limit_s
        self._process = [cluster.connection.pnn, os.getpid()]
        nodes = cluster.nodes()
        self._nodes = active(nodes)
        self._stopped = sorted(set(connected(nodes)) - set(self._nodes))
        if cluster.connection.pnn in self._stopped:
            raise ClientError("cannot change the domain membership: this node is stopped or banned")
        self.notes = [f"node {pnn} follows when it is back" for pnn in absent(nodes)]
        self.record = self._run_here(FINISH_MEMBERSHIP)

    def join(self, record: Membership, ou: str) -> None:
        """Join, and fill in `record`. Samba is not touched before the domain has the account."""
        what = f"cannot join {record['realm']}"
        with self._ending(what):
            self._require_none_stopped()
            self._take_samba_over()
            record["process"], record["after_revision"] = (
                self._process,
                change.read(self._cluster).document.revision,
            )
            discoveries = self._discover(record)
            discovery = discoveries[self._cluster.connection.pnn]
            record["workgroup"] = discovery["workgroup"]
            had_account = self._run_here(HAS_ACCOUNT, record=record, login=self._login)
            addresses, in_dns = health.public_addresses(self._cluster.connection), discovery["addresses"]
            is_ours = set(in_dns) & set(addresses) or any(each["is_local"] for each in discoveries.values())
            if in_dns and not is_ours and (had_account or record["registers_dns"]):
                raise ClientError(
                    f"{dns_name(record)} is another computer, at {in_dns[0]}; "
                    "choose another name, or delete that one from DNS"
                )
            record["replaced"] = self._run_here(PLAN_SETTINGS, record=record)
            self._store(record)
            self._cluster.progress("the domain has the computer account")
            self._run_here(JOIN_DOMAIN, record=record, login=self._login, ou=ou)
            if had_account:
                self.notes.append(f"the existing computer account {record['name']} has a new password")
            self._run_here(STORE_SETTINGS, record=record, is_member=True)
            if failure := self._start_servers():
                self.notes.clear()
                if not had_account:
                    self._delete_account(record)
                raise ClientError("; ".join([failure, *self.notes]))
        try:
            self._retry("domain users can log in on all nodes", lambda: self._run_on_all(CHECK_MEMBERSHIP))
            self._register(record)
        except ClientError as error:
            raise ClientError(f"the cluster has joined {record['realm']}, but: {error}") from None

    def rejoin(self, record: Membership, ou: str) -> None:
        """Give the account a new password, or create it again. That repairs a broken trust."""
        old = self.record
        assert old is not None, "only a member joins again"
        try:
            self._discover(record)
            self._cluster.progress("the computer account has a new password")
            self._run_here(HAS_ACCOUNT, record=record, login=self._login)
            self._run_here(JOIN_DOMAIN, record=record, login=self._login, ou=ou)
        except ClientError as error:
            self._store(old)
            run_on_nodes(self._cluster.connection, self._nodes, FOLLOW_MEMBERSHIP)
            raise ClientError(f"cannot join {record['realm']} again: {error}") from None
        renewed = {key: {**fields, "password": HIDDEN} for key, fields in as_entries(record).items()}
        submit(self._cluster.connection, compare_entries(as_entries(old), renewed))
        self._run_on_all(RECONNECT_WINBIND)
        try:
            self._register(record)
        except ClientError as error:
            self.notes.append(f"DNS was not updated: {error}")
        self._retry("domain users can log in on all nodes", lambda: self._run_on_all(CHECK_MEMBERSHIP))

    def leave(self, record: Membership, *, force: bool) -> None:
        """Remove the cluster from the domain, unless `force`. Then remove the domain from the nodes."""
        with self._ending(f"cannot leave {record['realm']}"):
            self._require_none_stopped()
            if not force:
                if not record["is_complete"]:  # The account of that name may be another computer's.
                    raise ClientError(INCOMPLETE)
                self._run_here(HAS_ACCOUNT, record=record, login=self._login)
            # This commits the leave. The leader stops registering the name.
            self._store({**completed(record), "is_complete": False, "process": self._process})
            if not force:
                self._unregister(record)
                self._delete_account(record)
            elif record["replaced"]:  # Otherwise the join ended during its checks.
                self.notes.append(f"delete the computer {record['name']} and its DNS records in the domain")
            self._cluster.progress("the domain's settings are removed")

    def _require_none_stopped(self) -> None:
        """Such a node's Samba would serve with the old settings as soon as the node is resumed."""
        if self._stopped:
            raise ClientError(f"node {self._stopped[0]} is stopped or banned; resume it, or shut it down")

    def _take_samba_over(self) -> None:
        """A stand-alone Samba brings its databases along. That comes before the join adds to them."""
        cluster = Cluster(self._cluster.connection, limit_s=self._limit_s, progress=self._cluster.progress)
        set_up = partial(change.change, cluster, lambda _current: {}, scripts=[SambaSetup.script])
        if any(each.imports for each in select(SambaSetup, set_up(is_dry_run=True).changes).values()):
            set_up().require_success("cannot set up Samba")

    def _discover(self, record: Membership) -> dict[int, steps.Discovery]:
        self._cluster.progress("packages, DNS and clocks are checked")
        self._run_on_all(CHECK_HOST, name=record["name"], is_member=self.record is not None)
        self._store(record)
        return self._run_on_all(DISCOVER_DOMAIN, record=record)

    def _start_servers(self) -> str:
        """Commit the join. Returns why it has failed, or ""."""
        cluster = Cluster(self._cluster.connection, limit_s=self._limit_s, progress=self._cluster.progress)
        cluster.progress("Samba and winbindd run with the domain's settings")
        wanted = change.put(SambaSetup(registry_globals=True), Service(WINBIND))
        try:
            outcome = change.change(cluster, lambda _current: wanted, scripts=follower.SCRIPTS)
        except change.EntryRefused as error:
            return str(error)
        if outcome.warning:
            raise ClientError(outcome.warning)
        return next(iter(outcome.failures.values()), "")

    def _register(self, record: Membership) -> None:
        addresses = health.public_addresses(self._cluster.connection)
        if not (addresses and record["registers_dns"]):
            self.notes.append(f"Kerberos works only if you give {dns_name(record)} its addresses in DNS")
            return
        self._cluster.progress("DNS has the public addresses")
        with suppress(ClientError):
            self._set_addresses(record, addresses)
            return
        with suppress(ClientError):  # The user may lack the right, and the cause may be another one.
            self._run_here(FREE_NAME, record=record, login=self._login)
        try:
            self._retry("DNS has the public addresses", lambda: self._set_addresses(record, addresses))
        except ClientError as error:
            raise ClientError(
                f"{error}; if another account owns {dns_name(record)}, delete that name from DNS "
                "and join again; if you manage DNS yourself, add --no-register-dns"
            ) from None

    def _unregister(self, record: Membership) -> None:
        if not record["registers_dns"]:
            return
        try:
            self._set_addresses(record, [])
        except ClientError as error:
            self.notes.append(f"delete {dns_name(record)} from DNS ({error})")

    def _set_addresses(self, record: Membership, addresses: list[str]) -> None:
        self._run_here(REGISTER_NAME, record=record, addresses=addresses)

    def _delete_account(self, record: Membership) -> None:
        try:
            exists = self._run_here(HAS_ACCOUNT, record=record, login=self._login)
            if exists and not self._run_here(LEAVE_DOMAIN, record=record, login=self._login):
                self.notes.append(f"the computer {record['name']} is only disabled: delete it in the domain")
        except ClientError as error:
            self.notes.append(f"delete the computer {record['name']} in the domain ({error})")

    def _store(self, record: Membership | None) -> None:
        self._run_here(REPLACE_MEMBERSHIP, old=self.record, new=record)
        self.record = record.copy() if record else None

    @contextmanager
    def _ending(self, what: str) -> Iterator[None]:
        """After the block, have the record completed or deleted at once. The nodes would do that, too."""
        try:
            try:
                yield
            finally:
                if self.record and self.record.get("process") == self._process:
                    self.record = self._run_here(FINISH_MEMBERSHIP, own=self._process)
        except ClientError as error:
            raise ClientError(f"{what}: {error}") from None
        except KeyboardInterrupt:
            state = (
                "is no member" if self.record is None else "is a member, or the nodes go on to make it one"
            )
            raise ClientError(f"interrupted; the cluster {state}; see 'ctdbctl domain status'") from None

    def _retry(self, condition: str, step: Callable[[], object]) -> None:
        def attempt() -> bool | None:
            with suppress(ClientError):
                step()
                return True
            return None

        try:
            self._cluster.until(condition, attempt)
        except TimeUp:
            step()  # Its error has the reason.

    def _run_here(self, action: Action[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """Passwords go only to this node's daemon, so they never cross the network between nodes."""
        return run_on_node(self._cluster.connection, self._cluster.connection.pnn, action, *args, **kwargs)

    def _run_on_all(self, action: Action[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> dict[int, _R]:
        return require_all(run_on_nodes(self._cluster.connection, self._nodes, action, *args, **kwargs))

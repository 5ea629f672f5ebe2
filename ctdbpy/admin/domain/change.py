# SPDX-License-Identifier: GPL-3.0-or-later
"""Joins a domain and leaves it, with rollback. The steps are node actions. All methods raise ClientError."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final, ParamSpec, TypeVar

from ctdbpy.admin.node_actions import run_on_node, run_on_nodes
from ctdbpy.admin.shares import setup
from ctdbpy.client.connection import TimeUp
from ctdbpy.client.nodes import Cluster, active, connected
from ctdbpy.errors import ClientError
from ctdbpy.services.domain import health, node, steps
from ctdbpy.services.domain.ads import Login
from ctdbpy.services.domain.membership import Membership, dns_name
from ctdbpy.services.runtime.actions import Action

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
        self._undo = ExitStack()
        nodes = cluster.nodes()
        self._nodes = active(nodes)
        self._stopped = sorted(set(connected(nodes)) - set(self._nodes))
        if cluster.connection.pnn in self._stopped:
            raise ClientError("cannot change the domain membership: this node is stopped or banned")
        self.notes = [f"node {pnn} follows when it is back" for pnn in setup.absent_nodes(cluster)]
        self.record = self._run_here(steps.read_record)

    def join(self, record: Membership, ou: str) -> None:
        """Join, and fill in `record`. Samba is not touched before all checks have passed."""
        with self._rollback_on_error(f"cannot join {record['realm']}"):
            self._require_none_stopped()
            discoveries = self._discover(record)
            discovery = discoveries[self._cluster.connection.pnn]
            record["workgroup"] = discovery["workgroup"]
            had_account = self._run_here(steps.has_account, record=record, login=self._login)
            addresses, in_dns = health.public_addresses(self._cluster.connection), discovery["addresses"]
            is_ours = set(in_dns) & set(addresses) or any(each["is_local"] for each in discoveries.values())
            if in_dns and not is_ours and (had_account or record["registers_dns"]):
                raise ClientError(
                    f"{dns_name(record)} is another computer, at {in_dns[0]}; "
                    "choose another name, or delete that one from DNS"
                )
            self._configure_samba(record)
            self._cluster.progress("the domain has the computer account")
            if had_account:
                self.notes.append(f"the existing computer account {record['name']} has a new password")
            else:
                self._on_rollback("delete the computer account", lambda: self._delete_account(record))
            self._run_here(steps.join, record=record, login=self._login, ou=ou)
            self._run_here(steps.store_settings, record=record, is_member=True)
            self._cluster.progress("all nodes have the domain's settings")
            self._run_on_all(steps.apply, record=record)
            for script in node.SCRIPTS:
                setup.enable_script(self._cluster, script, self._undo, allow_absent=True)
            self._retry("domain users can log in on all nodes", lambda: self._run_on_all(steps.check))
            if self._register(record):
                self._on_rollback("restore the DNS records", lambda: self._set_addresses(record, in_dns))
            self._store({**record, "is_complete": True})

    def rejoin(self, record: Membership, ou: str) -> None:
        """Give the account a new password, or create it again. That repairs a broken trust."""
        with self._rollback_on_error(f"cannot join {record['realm']} again"):
            self._discover(record)
            self._run_here(steps.has_account, record=record, login=self._login)
            self._run_here(steps.join, record=record, login=self._login, ou=ou)
        self._run_on_all(steps.reconnect)
        try:
            self._register(record)
        except ClientError as error:
            self.notes.append(f"DNS was not updated: {error}")
        self._retry("domain users can log in on all nodes", lambda: self._run_on_all(steps.check))

    def leave(self, record: Membership, *, force: bool) -> None:
        """Remove the cluster from the domain, unless `force`. Then remove the domain from the nodes."""
        with self._rollback_on_error(f"cannot leave {record['realm']}"):
            self._require_none_stopped()
            if not force:
                if not record["is_complete"]:  # The account of that name may be another computer's.
                    raise ClientError(INCOMPLETE)
                self._run_here(steps.has_account, record=record, login=self._login)
            self._store({**record, "is_complete": False})  # The leader stops registering the name.
            self._on_rollback("restore the membership record", lambda: self._store(record))
            if not force:
                self._unregister(record)
                self._delete_account(record)
            elif record["replaced"]:  # Otherwise the join ended during its checks.
                self.notes.append(f"delete the computer {record['name']} and its DNS records in the domain")
        self._cluster.progress("the domain's settings are removed")
        self._run_here(steps.store_settings, record=record, is_member=False)
        self._reset(None)

    def _require_none_stopped(self) -> None:
        """Such a node's Samba would serve with the old settings as soon as the node is resumed."""
        if self._stopped:
            raise ClientError(f"node {self._stopped[0]} is stopped or banned; resume it, or shut it down")

    def _discover(self, record: Membership) -> dict[int, steps.Discovery]:
        self._cluster.progress("packages, DNS and clocks are checked")
        old = self.record
        self._run_on_all(steps.check_host, name=record["name"], is_member=old is not None)
        self._store(record)
        self._on_rollback("reset the nodes", lambda: self._reset(old))
        return self._run_on_all(steps.discover, record=record)

    def _configure_samba(self, record: Membership) -> None:
        states = setup.inspect_samba(self._cluster)
        setup.configure_samba(
            self._cluster, self._undo, registry_globals=True, states=states, allow_absent=True
        )
        if any(each["has_local_users"] for each in states.values()):
            self.notes.append("SMB passwords of single hosts no longer count")
        record["replaced"] = self._run_here(steps.plan_settings, record=record)
        self._store(record)
        self._on_rollback(
            "restore Samba's registry",
            lambda: self._run_here(steps.store_settings, record=record, is_member=False),
        )

    def _register(self, record: Membership) -> bool:
        addresses = health.public_addresses(self._cluster.connection)
        if not (addresses and record["registers_dns"]):
            self.notes.append(f"Kerberos works only if you give {dns_name(record)} its addresses in DNS")
            return False
        with suppress(ClientError):
            self._set_addresses(record, addresses)
            return True
        with suppress(ClientError):  # The user may lack the right, and the cause may be another one.
            self._run_here(steps.free_name, record=record, login=self._login)
        try:
            self._retry("DNS has the public addresses", lambda: self._set_addresses(record, addresses))
        except ClientError as error:
            raise ClientError(
                f"{error}; if another account owns {dns_name(record)}, delete that name from DNS "
                "and join again; if you manage DNS yourself, add --no-register-dns"
            ) from None
        return True

    def _unregister(self, record: Membership) -> None:
        if not record["registers_dns"]:
            return
        try:
            self._set_addresses(record, [])
        except ClientError as error:
            self.notes.append(f"delete {dns_name(record)} from DNS ({error})")
        else:
            self._on_rollback("restore the DNS records", lambda: self._register(record))

    def _set_addresses(self, record: Membership, addresses: list[str]) -> None:
        self._run_here(steps.register, record=record, addresses=addresses)

    def _delete_account(self, record: Membership) -> None:
        exists = self._run_here(steps.has_account, record=record, login=self._login)
        if exists and not self._run_here(steps.leave, record=record, login=self._login):
            self.notes.append(f"the computer {record['name']} is only disabled: delete it in the domain")

    def _store(self, record: Membership | None) -> None:
        self._run_here(steps.replace_record, old=self.record, new=record)
        self.record = record.copy() if record else None

    def _reset(self, record: Membership | None) -> None:
        self._store(record)
        self._run_on_all(steps.follow)

    @contextmanager
    def _rollback_on_error(self, what: str) -> Iterator[None]:
        try:
            with self._undo:
                try:
                    yield
                except BaseException:
                    self.notes.clear()
                    raise
                self._undo.pop_all()
        except ClientError as error:
            raise ClientError("; ".join([f"{what}: {error}", *self.notes])) from None

    def _on_rollback(self, what: str, step: Callable[[], object]) -> None:
        def run() -> None:
            try:
                step()
            except ClientError as error:
                self.notes.append(f"the rollback could not {what} ({error})")

        self._undo.callback(run)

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
        return setup.require_all(run_on_nodes(self._cluster.connection, self._nodes, action, *args, **kwargs))

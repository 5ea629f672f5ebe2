# SPDX-License-Identifier: GPL-3.0-or-later
"""The step of a drain that waits for the node's clients to leave, and acts at the deadline.

The daemon sends each forwarded SMB client to its address's new node when it is idle and has no open file.
Clients of the node's own addresses have no other node. They are waited for while they have open files, and
disconnected at the end.

Several processes may wait for one drain: commands, and the node's agent. All follow the terms in its record.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from ctdbpy.client import forwarding
from ctdbpy.client.addresses import addresses_of, forwarding_nodes
from ctdbpy.client.connection import Connection
from ctdbpy.client.maintenance import find_record
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError
from ctdbpy.maintenance import holders
from ctdbpy.maintenance.holders import HeldFiles
from ctdbpy.servers.smb.subject import LIST_BUSY_PROCESSES
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import ServedConnections
from ctdbpy.wire.forwarding import KeptClients
from ctdbpy.wire.maintenance import DrainTerms

#: GET_CONNECTIONS blocks while the count equals its argument. This impossible count returns at once.
UNKNOWN_COUNT: Final = 0xFFFFFFFF
#: The interval for reading the record and the flags again.
_CHECK_INTERVAL_S: Final = 1.0
#: Idle clients have left by then. The pause between two lists of the open files doubles up to its maximum.
_FIRST_LIST_S: Final = 3.0
_LIST_PAUSE_MAX_S: Final = 30.0
#: The daemon ends connections within 3 s. The node's stop kills each smbd that is left.
_CUT_TIMEOUT_S: Final = 5.0
_ACTION_TIMEOUT_S: Final = 8.0
_CLIENTS_NAMED_MAX: Final = 5


class DrainEnded(ClientError):
    """The node was not stopped, and is no longer being drained."""


class GaveUp(DrainEnded):
    """The drain was asked not to cut off the clients that were left at its deadline, or was called off."""


class Departure:
    """Call `begin` before the node is disabled, and `wait` when its addresses have left.

    report(text, left): shows progress. name(text, left): shows whom the drain waits for, when that changes.
    """

    def __init__(
        self,
        connection: Connection,
        pnn: int,
        report: Callable[[str, int], None],
        name: Callable[[str, int], None],
    ) -> None:
        self._connection = connection
        self._cluster = Cluster(connection)
        self._pnn = pnn
        self._report = report
        self._name = name
        #: The node's release can keep clients.
        self.can_keep = pnn in forwarding_nodes(connection)
        #: The locks and writers that the drain has broken.
        self.broken = HeldFiles()
        #: Why clients were cut off.
        self._causes: list[str] = []
        #: The last list of the node's open files.
        self._open = HeldFiles()
        self._problem = ""
        self._named = ""

    def check_kept(self, terms: DrainTerms) -> None:
        """Raises GaveUp if the drain must not cut clients off, and the move of the addresses would."""
        obstacle = forwarding.why_not_kept(self._connection, self._pnn) if terms.gives_up else ""
        if obstacle and (text := holders.describe(holders.before_move(self._cluster, [self._pnn]))):
            raise GaveUp(
                f"cannot drain node {self._pnn} without cutting clients off, because {obstacle}: "
                f"{text}; nothing was changed"
            )

    def begin(self) -> None:
        """List what the move of the addresses breaks, in case the node cannot keep its clients."""
        if self.can_keep and (kept := self._kept()).is_draining:
            self._problem = kept.problem
        self._open = holders.before_move(self._cluster, [self._pnn])

    def wait(self, terms: DrainTerms) -> None:
        """Wait until no client is left, or cut them off at the deadline. Raises GaveUp and DrainEnded."""
        if not self.can_keep:
            self._note_broken(self._open, f"node {self._pnn} runs an older release")
            self._open = HeldFiles()
        self._note_cuts()
        served = self._connections(UNKNOWN_COUNT)
        if served is None:
            self._report(f"node {self._pnn} does not report its clients: it does not run ctdbpyd", 0)
            return
        began_s = time.monotonic()
        check_s, list_s = began_s, began_s + _FIRST_LIST_S
        while served.count or self._has_open_files():
            if time.monotonic() >= check_s or not _left_s(terms):
                check_s = time.monotonic() + _CHECK_INTERVAL_S
                if self.is_stopped():
                    return
                terms = self._current(terms)
                self._note_cuts()
                if not _left_s(terms):
                    # The list can take seconds, in which an administrator may extend the drain.
                    self._list()
                    terms = self._current(terms)
                if not _left_s(terms):
                    self._act_at_deadline(terms, served)
                    return
                if time.monotonic() >= list_s:
                    self._list_and_name(terms, served)
                    list_s = time.monotonic() + min(time.monotonic() - began_s, _LIST_PAUSE_MAX_S)
                self._report(self._describe_wait(terms, served), served.count)
            # The node answers when the number changes, or after a second.
            served = self._connections(served.count) or served
        if not self.is_stopped():
            self.check_not_called_off(terms)
            self._note_cuts()
            self._cut("the node is drained")
        self._report(f"node {self._pnn} has no clients any more", 0)

    def is_stopped(self) -> bool:
        """True if another process has stopped the node. Raises DrainEnded if it is resumed or lost."""
        flags = self._cluster.node(self._pnn).flags
        if flags & NodeFlag.DISCONNECTED:
            raise ClientError(f"cannot drain node {self._pnn}: it is disconnected")
        if not flags & (NodeFlag.PERMANENTLY_DISABLED | NodeFlag.STOPPED):
            raise DrainEnded(f"the drain of node {self._pnn} has ended: the node is in service again")
        return bool(flags & NodeFlag.STOPPED)

    def check_not_called_off(self, terms: DrainTerms) -> None:
        """Raises GaveUp if an administrator has given the drain up before the node was stopped."""
        if self._current(terms).is_called_off and not self.is_stopped():
            raise GaveUp(f"an administrator has given up the drain of node {self._pnn}")

    def describe_cuts(self) -> str:
        """Why clients were cut off, and what that has broken; "" if none were."""
        return "; ".join(filter(None, [*self._causes, holders.describe(self.broken)]))

    # -- while it waits ---------------------------------------------------------------------------------

    def _current(self, terms: DrainTerms) -> DrainTerms:
        """A later drain may have changed the terms."""
        try:
            record = find_record(self._connection, self._cluster.node(self._pnn))
        except ClientError:
            return terms
        if record and record.terms and record.terms.set_us > terms.set_us:
            return record.terms
        return terms

    def _has_open_files(self) -> bool:
        """Whether an smbd has an open file; also if that is unknown. Only this shows own addresses."""
        # Imported here because the other commands about nodes have to start fast.
        from ctdbpy.runtime.node_actions import ask_nodes

        if not self.can_keep or not holders.has_samba(self._connection, self._pnn):
            return False
        results, _errors = ask_nodes(
            self._connection, [self._pnn], LIST_BUSY_PROCESSES.name, {}, _ACTION_TIMEOUT_S
        )
        return results.get(self._pnn) != []

    def _note_cuts(self) -> None:
        """The daemon may be unable to keep clients. Those of an address that it no longer keeps are cut."""
        if not self.can_keep or (kept := self._kept()).problem in ("", self._problem):
            return
        self._problem = kept.problem
        gone = {each.address.host for each in addresses_of(self._connection, self._pnn)}
        gone -= {each.address.host for each in kept.addresses}
        cause = f"SMB clients could not stay on node {self._pnn}: {kept.problem}"
        self._note_broken(holders.select(self._open, lambda each: each.address in gone), cause)
        self._open = holders.select(self._open, lambda each: each.address not in gone)
        if cause not in self._causes:
            self._causes.append(cause)

    def _note_broken(self, found: HeldFiles, cause: str) -> None:
        lost = holders.select(found, lambda each: bool(each.holds))
        self.broken = holders.join(self.broken, lost)
        if lost.total or lost.warnings:
            self._causes.append(cause)

    def _list_and_name(self, terms: DrainTerms, served: ServedConnections) -> None:
        self._list()
        if (named := self._name_clients(served)) != self._named:
            self._named = named
            self._name(self._describe_wait(terms, served), served.count)

    def _list(self) -> None:
        if not self.can_keep:
            return
        found = holders.open_files(self._cluster, self._pnn)
        if found.warnings and self._open.total:
            # smbstatus is slow on a busy cluster. An older list says more than none.
            stale = (*found.warnings, "the files are those of an earlier list")
            found = HeldFiles(self._open.holders, self._open.total, stale)
        self._open = found

    def _name_clients(self, served: ServedConnections) -> str:
        if self._open.total:
            return "; ".join([holders.name(self._open), *self._open.warnings])
        clients = sorted({f"{each.src.host} to {each.dst.host}" for each in served.first})
        more = " and more" if max(len(clients), served.count) > _CLIENTS_NAMED_MAX else ""
        named = [f"the connections of {', '.join(clients[:_CLIENTS_NAMED_MAX])}{more}"] if clients else []
        return "; ".join([*named, *self._open.warnings]) or "open files that Samba does not list"

    def _describe_wait(self, terms: DrainTerms, served: ServedConnections) -> str:
        then = "gives up" if terms.gives_up else "cuts off"
        whom = self._named or f"{served.count} connections of clients"
        return f"node {self._pnn} {then} in {_left_s(terms):.0f} s; it waits for {whom}"

    # -- the end ----------------------------------------------------------------------------------------

    def _act_at_deadline(self, terms: DrainTerms, served: ServedConnections) -> None:
        self.check_not_called_off(terms)
        named = self._name_clients(served)
        if terms.gives_up:
            raise GaveUp(f"the drain of node {self._pnn} has given up at its deadline; it waited for {named}")
        self._report(f"the deadline has passed; node {self._pnn} cuts off {named}", served.count)
        cause = "clients were cut off at the deadline"
        if any(each.holds for each in self._open.holders):
            self._note_broken(self._open, cause)
        else:
            self._causes.append(f"{cause}: {named}")
        self._cut("the deadline of the drain has passed")
        deadline_s = time.monotonic() + _CUT_TIMEOUT_S
        while self.can_keep and time.monotonic() < deadline_s and (served.count or self._has_open_files()):
            served = self._connections(served.count) or ServedConnections()

    def _cut(self, reason: str) -> None:
        if self.can_keep:
            forwarding.cut(self._connection, self._pnn, "", reason)

    # -- controls ---------------------------------------------------------------------------------------

    def _kept(self) -> KeptClients:
        with suppress(ClientError):
            kept: KeptClients = self._connection.ask(Control.GET_KEPT_CLIENTS, destnode=self._pnn)
            return kept
        return KeptClients()

    def _connections(self, last_count: int) -> ServedConnections | None:
        served: ServedConnections | None = self._connection.try_ask(
            Control.GET_CONNECTIONS, last_count, destnode=self._pnn
        )
        return served


def new_terms(limit_s: float, *, gives_up: bool, was_disabled: bool) -> DrainTerms:
    """The terms of a drain that begins now."""
    now_us = round(time.time() * 1e6)
    return DrainTerms(now_us, now_us + round(limit_s * 1e6), gives_up, was_disabled)


def describe_deadline(limit_s: float, *, gives_up: bool) -> str:
    """What a drain with these options does to clients that stay, for a question."""
    then = "the drain gives up" if gives_up else "they are cut off"
    return f"if SMB clients still have open files after {limit_s:g} s, {then}"


def _left_s(terms: DrainTerms) -> float:
    return max(0.0, terms.deadline_us / 1e6 - time.time())

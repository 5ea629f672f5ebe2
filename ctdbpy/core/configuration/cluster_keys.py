# SPDX-License-Identifier: GPL-3.0-or-later
"""Distribution and rotation of the cluster keys.

A node fetches newer keys from its peers. The core knows only the ids. The daemon reads and writes the key
file, and refuses to give it to a node whose links are not secure. Each node tells the others in its profile
which keys it has.

A rotation begins when a node gets a file with a new key appended. The leader starts each further step only
after all nodes have completed the last one. So every node can always verify what the others sign, and a node
that was down returns with a key that is still valid.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import ChangeKeys, ExportKeys, LogLevel, RenewLink
from ctdbpy.core.inputs import KeysChanged, KeysExported, KeysRead, LinkRenewed
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import PendingRequests, Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.wire.cluster_keys import next_ids, order
from ctdbpy.wire.controls import Control

#: After a failure, wait this long before the next try.
RETRY_S: Final = 5.0
#: The key for `State.set_warning`.
_WARNING_KEY: Final = "cluster key"


class ClusterKeys:
    """Keeps this node's keys up to date, and those of all nodes if this node leads."""

    def __init__(self, state: State, runner: Runner, routing: ControlRouter) -> None:
        self._state = state
        self._runner = runner
        self._routing = routing
        self._exports: PendingRequests[KeysExported] = PendingRequests()
        self._changes: PendingRequests[KeysChanged] = PendingRequests()
        self._renewals: PendingRequests[LinkRenewed] = PendingRequests()
        #: The inputs of the last `reconcile`.
        self._last_inputs: object = None
        self._is_busy = False
        self._file_error = ""
        self._failure = ""

    def on_read(self, event: KeysRead) -> None:
        """The key file was read."""
        self._state.keys = event.ids
        self._file_error = event.error
        self._update_warning()

    def export(self, pnn: int) -> Promise[KeysExported]:
        """Read the key file on behalf of another node."""
        request_id, promise = self._exports.new()
        self._state.emit(ExportKeys(request_id, pnn))
        return promise

    def on_exported(self, event: KeysExported) -> None:
        """The pump has answered `export`."""
        self._exports.resolve(event.request_id, event)

    def on_changed(self, event: KeysChanged) -> None:
        """The pump has changed the keys, or could not."""
        self._changes.resolve(event.change_id, event)

    def renew_link(self, pnn: int) -> Promise[LinkRenewed]:
        """Reconnect to another node with the current key."""
        renew_id, promise = self._renewals.new()
        self._state.emit(RenewLink(renew_id, pnn))
        return promise

    def on_link_renewed(self, event: LinkRenewed) -> None:
        """The pump has answered `renew_link`."""
        self._renewals.resolve(event.renew_id, event)

    def reconcile(self) -> None:
        """Start to fetch or rotate keys if that is needed."""
        state = self._state
        inputs = (state.keys, state.leader, state.profile_changes)
        if self._is_busy or inputs == self._last_inputs:
            return
        self._last_inputs = inputs
        if self._nodes_with_newer_keys() or self._next_rotation_step():
            self._is_busy = True
            self._runner.spawn("cluster keys", self._synchronize())
        else:
            self._set_failure("")

    async def _synchronize(self) -> None:
        try:
            while True:
                if pnns := self._nodes_with_newer_keys():
                    failure = await self._fetch(pnns[0])
                elif ids := self._next_rotation_step():
                    failure = await self._change(ids)
                else:
                    break
                self._set_failure(failure)
                if failure:
                    await self._runner.sleep(RETRY_S)
        finally:
            # A later change of the facts starts this procedure again.
            self._is_busy, self._last_inputs = False, None

    # -- decisions ----------------------------------------------------------------------------------

    def _nodes_with_newer_keys(self) -> list[int]:
        """Connected nodes with newer keys than this one, those with the newest first."""
        own, versions = order(self._state.keys), {}
        for node in self._state.others():
            profile = self._state.profiles.get(node.pnn)
            if node.is_connected and profile is not None and (theirs := order(profile.keys)) > own:
                versions[node.pnn] = theirs
        return sorted(versions, key=lambda pnn: versions[pnn], reverse=True)

    def _next_rotation_step(self) -> tuple[str, ...]:
        """The keys for the next step of a rotation; () at its end, and while a node lacks the last step."""
        state = self._state
        if not state.is_leader:
            return ()
        next_keys = next_ids(state.keys)
        if next_keys == state.keys:
            return ()
        for node in state.others():
            profile = state.profiles.get(node.pnn)
            if not node.is_connected or profile is None or profile.keys != state.keys:
                return ()
        return next_keys

    # -- actions --------------------------------------------------------------------------------------

    async def _fetch(self, pnn: int) -> str:
        """Fetch the keys of another node. Returns why that failed, or ""."""
        ids = self._state.profiles[pnn].keys
        reply = await self._routing.call(pnn, Control.GET_KEYS)
        if not reply.is_good:
            return (
                f"node {pnn} has newer cluster keys: {reply.error or 'it refuses to export them'}; "
                f"run 'ctdbctl cluster key push' on node {pnn}"
            )
        return await self._change(ids, reply.data)

    async def _change(self, ids: tuple[str, ...], text: bytes = b"") -> str:
        change_id, promise = self._changes.new()
        self._state.emit(ChangeKeys(change_id, ids, text))
        error = (await promise).error
        return error or ("" if self._state.keys == ids else "the key file has changed meanwhile")

    def _set_failure(self, failure: str) -> None:
        if failure and failure != self._failure:
            self._state.log(LogLevel.WARNING, failure)
        self._failure = failure
        self._update_warning()

    def _update_warning(self) -> None:
        error = self._file_error or self._failure
        self._state.set_warning(_WARNING_KEY, codes.CLUSTER_KEY_FAILING(error=error) if error else None)

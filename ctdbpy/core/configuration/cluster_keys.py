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

from ctdbpy.core.effects import ChangeKeys, GiveKeys, LogLevel, RenewLink
from ctdbpy.core.inputs import KeysChanged, KeysGiven, KeysRead, LinkRenewed
from ctdbpy.core.messaging.routing import Routing
from ctdbpy.core.procedures import Pending, Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.wire.cluster_keys import next_ids, order
from ctdbpy.wire.controls import Control

#: After a failure, wait this long before the next try.
AGAIN_S: Final = 5.0
#: The key for `State.set_warning`.
_TROUBLE: Final = "cluster key"


class Keys:
    """Keeps this node's keys up to date, and those of all nodes if this node leads."""

    def __init__(self, state: State, runner: Runner, routing: Routing) -> None:
        self._state = state
        self._runner = runner
        self._routing = routing
        self._gifts: Pending[KeysGiven] = Pending()
        self._changes: Pending[KeysChanged] = Pending()
        self._renewals: Pending[LinkRenewed] = Pending()
        #: The inputs of the last `reconcile`.
        self._facts: object = None
        self._is_busy = False
        self._file_error = ""
        self._failure = ""

    def read(self, seen: KeysRead) -> None:
        """The key file was read."""
        self._state.keys = seen.ids
        self._file_error = seen.error
        self._tell_trouble()

    def give(self, pnn: int) -> Promise[KeysGiven]:
        """Read the key file on behalf of another node."""
        give_id, promise = self._gifts.new()
        self._state.emit(GiveKeys(give_id, pnn))
        return promise

    def given(self, answer: KeysGiven) -> None:
        """The pump has answered `give`."""
        self._gifts.resolve(answer.give_id, answer)

    def changed(self, answer: KeysChanged) -> None:
        """The pump has changed the keys, or could not."""
        self._changes.resolve(answer.change_id, answer)

    def renew(self, pnn: int) -> Promise[LinkRenewed]:
        """Reconnect to another node with the current key."""
        renew_id, promise = self._renewals.new()
        self._state.emit(RenewLink(renew_id, pnn))
        return promise

    def renewed(self, answer: LinkRenewed) -> None:
        """The pump has answered `renew`."""
        self._renewals.resolve(answer.renew_id, answer)

    def settle(self) -> None:
        """Start to fetch or rotate keys if that is needed."""
        state = self._state
        facts = (state.keys, state.leader, state.profile_changes)
        if self._is_busy or facts == self._facts:
            return
        self._facts = facts
        if self._newer() or self._next():
            self._is_busy = True
            self._runner.spawn("cluster keys", self._work())
        else:
            self._fail("")

    async def _work(self) -> None:
        try:
            while True:
                if pnns := self._newer():
                    failure = await self._fetch(pnns[0])
                elif ids := self._next():
                    failure = await self._change(ids)
                else:
                    break
                self._fail(failure)
                if failure:
                    await self._runner.sleep(AGAIN_S)
        finally:
            # A later change of the facts starts this procedure again.
            self._is_busy, self._facts = False, None

    # -- decisions ----------------------------------------------------------------------------------

    def _newer(self) -> list[int]:
        """Connected nodes with newer keys than this one, those with the newest first."""
        own, orders = order(self._state.keys), {}
        for node in self._state.others():
            profile = self._state.profiles.get(node.pnn)
            if node.is_connected and profile is not None and (theirs := order(profile.keys)) > own:
                orders[node.pnn] = theirs
        return sorted(orders, key=lambda pnn: orders[pnn], reverse=True)

    def _next(self) -> tuple[str, ...]:
        """The keys for the next step of a rotation; () at its end, and while a node lacks the last step."""
        state = self._state
        if not state.is_leader:
            return ()
        following = next_ids(state.keys)
        if following == state.keys:
            return ()
        for node in state.others():
            profile = state.profiles.get(node.pnn)
            if not node.is_connected or profile is None or profile.keys != state.keys:
                return ()
        return following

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

    def _fail(self, failure: str) -> None:
        if failure and failure != self._failure:
            self._state.log(LogLevel.WARNING, failure)
        self._failure = failure
        self._tell_trouble()

    def _tell_trouble(self) -> None:
        self._state.trouble(_TROUBLE, self._file_error or self._failure)

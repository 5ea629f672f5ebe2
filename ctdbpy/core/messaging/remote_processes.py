# SPDX-License-Identifier: GPL-3.0-or-later
"""The main site remembers which processes of remote nodes exist, so that an open need not ask each time.

A remote node reports each client that disconnects. So "exists" is at most half a round trip old. "Gone" is
never remembered, and an unknown process is asked for.

Source: docs/decisions/026.
"""

from __future__ import annotations

from ctdbpy.core.state import Client, State
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.profiles import PROCESS_ENDS
from ctdbpy.wire.srvids import SRVID_PROCESS_ENDED


class RemoteProcesses:
    """A question is the data of PROCESS_EXISTS or CHECK_PID_SRVID. Both begin with the pid."""

    def __init__(self, state: State) -> None:
        self._state = state
        #: By pnn and packed pid: the questions that were answered with "exists" in `_generation`.
        self._known: dict[int, dict[bytes, set[bytes]]] = {}
        self._generation = state.generation

    def begin(self) -> None:
        """Listen to remote nodes."""
        self._state.listen(SRVID_PROCESS_ENDED, self._on_ended)

    def is_known(self, pnn: int, question: bytes) -> bool:
        """True if the node has answered this with "exists", and has not taken that back."""
        return question in self._questions_of(pnn).get(question[: U32.size], ())

    def add(self, pnn: int, question: bytes) -> None:
        """The node has answered "exists" in this step. A report of the process's end would come later."""
        self._questions_of(pnn).setdefault(question[: U32.size], set()).add(question)

    def link_down(self, pnn: int) -> None:
        """Reports may have been lost."""
        self._known.pop(pnn, None)

    def client_gone(self, client: Client) -> None:
        """At a remote site: tell the main site."""
        state = self._state
        if state.own.is_remote and client.pid:
            for pnn in sorted(state.linked - state.sites.remote):
                state.send_message(pnn, SRVID_PROCESS_ENDED, U32.pack(client.pid))

    def _questions_of(self, pnn: int) -> dict[bytes, set[bytes]]:
        """Nothing is kept of a node that does not serve, or does not report."""
        state = self._state
        if self._generation != state.generation:
            # The sites may have changed their roles.
            self._known, self._generation = {}, state.generation
        is_member = pnn in state.sites.members and state.nodes[pnn].is_active and not state.own.is_remote
        if is_member and not state.is_recovering and state.has_feature(pnn, PROCESS_ENDS):
            return self._known.setdefault(pnn, {})
        return {}

    def _on_ended(self, source: int, pid: bytes) -> None:
        self._known.get(source, {}).pop(pid, None)

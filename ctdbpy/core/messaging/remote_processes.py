# SPDX-License-Identifier: GPL-3.0-or-later
"""The main site remembers which processes of remote nodes exist, so that an open need not ask each time.

A remote node reports each client that disconnects. So "exists" is at most half a round trip old. "Gone" is
never remembered, and an unknown process is asked for. The engine has a copy, and answers smbd without Python.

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
        self.reconcile()
        return question in self._known.get(pnn, {}).get(question[: U32.size], ())

    def add(self, pnn: int, question: bytes) -> None:
        """The node has answered "exists" in this step. A report of the process's end would come later."""
        self.reconcile()
        if self._reports_ends(pnn):
            self._generation = self._state.generation
            self._known.setdefault(pnn, {}).setdefault(question[: U32.size], set()).add(question)
            self._state.records.set_process_known(pnn, question, True)

    def link_down(self, pnn: int) -> None:
        """Reports may have been lost."""
        self._forget_node(pnn)

    def client_gone(self, client: Client) -> None:
        """At a remote site: tell the main site."""
        state = self._state
        if state.own.is_remote and client.pid:
            for pnn in sorted(state.linked - state.sites.remote):
                state.send_message(pnn, SRVID_PROCESS_ENDED, U32.pack(client.pid))

    def reconcile(self) -> None:
        """Forget what may have become wrong, since the engine answers without asking."""
        if not self._known:
            return
        # With a new generation, the sites may have changed their roles.
        is_outdated = self._generation != self._state.generation
        for pnn in [pnn for pnn in self._known if is_outdated or not self._reports_ends(pnn)]:
            self._forget_node(pnn)

    def _reports_ends(self, pnn: int) -> bool:
        """Nothing is kept of a node that does not serve, or does not report."""
        state = self._state
        is_member = pnn in state.sites.members and state.nodes[pnn].is_active and not state.own.is_remote
        return is_member and not state.is_recovering and state.has_feature(pnn, PROCESS_ENDS)

    def _forget_node(self, pnn: int) -> None:
        for pid in list(self._known.get(pnn, ())):
            self._on_ended(pnn, pid)
        self._known.pop(pnn, None)

    def _on_ended(self, source: int, pid: bytes) -> None:
        for question in self._known.get(source, {}).pop(pid, ()):
            self._state.records.set_process_known(source, question, False)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares the running configuration of this node with its configuration files.

Tools ask for this before they change anything.
"""

from __future__ import annotations

from ctdbpy.core.effects import LogLevel, LookAtConfiguration
from ctdbpy.core.inputs import ConfigurationSeen, NodeAddress, PublicAddress
from ctdbpy.core.procedures import Pending, Promise
from ctdbpy.core.state import HEARD, State
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.extensions import TrialStep
from ctdbpy.wire.structures import ConfigurationAction, ConfigurationReport, ConfigurationRequest


class Configuration:
    """Passes inspection requests to the daemon, which reads the files."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._looks: Pending[ConfigurationSeen] = Pending()

    def begin(self) -> None:
        """Report the configuration errors found at startup, until the node gets a new cluster file."""
        for text in self._state.config.mistakes:
            self._state.log(LogLevel.ERROR, text)
        self._state.trouble("configuration", "; ".join(self._state.config.mistakes))

    def look(
        self,
        wanted: ConfigurationRequest,
        addresses: tuple[PublicAddress, ...],
        *,
        is_trusted: bool,
        step: TrialStep | None = None,
    ) -> Promise[ConfigurationSeen]:
        """Inspect the configuration (`effects.LookAtConfiguration`).

        addresses: the public addresses that this node knows.
        is_trusted: a client on this host asks, or a node over a secure link.
        """
        state = self._state
        look_id, promise = self._looks.new()
        nodes = tuple(
            NodeAddress(
                node.pnn,
                node.address,
                bool(node.flags & NodeFlag.DELETED),
                site=node.site,
                is_remote=state.lines[node.pnn].is_remote,
            )
            for node in state.nodes
        )
        unheard = tuple(
            node.pnn
            for node in state.others()
            if node.is_connected
            and (state.hearing.peers.get(node.pnn) not in HEARD or node.pnn in state.hearing.blocked)
        )
        state.emit(
            LookAtConfiguration(
                look_id,
                ConfigurationAction(wanted.action),
                wanted.text,
                nodes,
                addresses,
                state.given_tunables,
                state.log_level,
                unheard,
                wanted.replaces,
                is_trusted,
                state.agreement.rule.quorum,
                step,
            )
        )
        return promise

    async def step_files(self, step: TrialStep) -> tuple[str, bool]:
        """Apply a commit-confirm step. Returns an error or "", and whether a file was restored."""
        seen = await self.look(ConfigurationRequest(ConfigurationAction.READ), (), is_trusted=True, step=step)
        return ConfigurationReport.unpack(seen.report).problems.strip(), seen.names is not None

    def seen(self, seen: ConfigurationSeen) -> None:
        """The pump has answered."""
        if seen.names is not None:
            self._state.trouble("configuration", "; ".join(seen.mistakes))
            names = dict(seen.names)
            for node in self._state.nodes:
                node.name = names.get(node.pnn, "")
        self._looks.resolve(seen.look_id, seen)

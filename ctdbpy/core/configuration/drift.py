# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares the running configuration of this node with its configuration files.

Tools ask for this before they change anything.
"""

from __future__ import annotations

from ctdbpy.conditions import codes
from ctdbpy.core.effects import InspectConfiguration, LogLevel
from ctdbpy.core.inputs import ConfigurationInspected, NodesFileEntry, PublicAddressEntry
from ctdbpy.core.procedures import PendingRequests, Promise
from ctdbpy.core.state import ALIVE, State
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.extensions import TrialStep
from ctdbpy.wire.structures import ConfigurationOperation, ConfigurationReport, ConfigurationRequest


class ConfigurationDrift:
    """Passes inspection requests to the daemon, which reads the files."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._pending: PendingRequests[ConfigurationInspected] = PendingRequests()

    def begin(self) -> None:
        """Report the configuration errors found at startup, until the node gets a new cluster file."""
        for text in self._state.config.errors:
            self._state.log(LogLevel.ERROR, text)
        self._report(self._state.config.errors)

    def inspect(
        self,
        request: ConfigurationRequest,
        addresses: tuple[PublicAddressEntry, ...],
        *,
        is_trusted: bool,
        step: TrialStep | None = None,
    ) -> Promise[ConfigurationInspected]:
        """Inspect the configuration (`effects.InspectConfiguration`).

        addresses: the public addresses that this node knows.
        is_trusted: a client on this host asks, or a node over a secure link.
        """
        state = self._state
        request_id, promise = self._pending.new()
        nodes = tuple(
            NodesFileEntry(
                node.pnn,
                node.address,
                bool(node.flags & NodeFlag.DELETED),
                site=node.site,
                is_remote=state.node_entries[node.pnn].is_remote,
            )
            for node in state.nodes
        )
        without_heartbeats = tuple(
            node.pnn
            for node in state.others()
            if node.is_connected
            and (state.liveness.peers.get(node.pnn) not in ALIVE or node.pnn in state.liveness.blocked)
        )
        state.emit(
            InspectConfiguration(
                request_id,
                ConfigurationOperation(request.operation),
                request.text,
                nodes,
                addresses,
                state.configured_tunables,
                state.log_level,
                without_heartbeats,
                request.replaces,
                is_trusted,
                state.quorum_config.rule.quorum,
                step,
                state.configured_arbiter,
            )
        )
        return promise

    async def apply_step(self, step: TrialStep) -> tuple[str, bool]:
        """Apply a commit-confirm step. Returns an error or "", and whether a file was restored."""
        result = await self.inspect(
            ConfigurationRequest(ConfigurationOperation.READ), (), is_trusted=True, step=step
        )
        return ConfigurationReport.unpack(result.report).problems.strip(), result.names is not None

    def on_inspected(self, result: ConfigurationInspected) -> None:
        """The pump has answered."""
        self._state.file_digest = result.digest
        if result.names is not None:
            self._report(result.errors)
            names = dict(result.names)
            for node in self._state.nodes:
                node.name = names.get(node.pnn, "")
        self._pending.resolve(result.request_id, result)

    def _report(self, errors: tuple[str, ...]) -> None:
        problem = codes.CONFIGURATION_ERRORS(errors="; ".join(errors)) if errors else None
        self._state.set_warning("configuration", problem)

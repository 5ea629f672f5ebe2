# SPDX-License-Identifier: GPL-3.0-or-later
"""Node profiles, which each node advertises to its peers: release, features, quorum.

A node sends its profile when a link comes up and when something in it changes, so the leader knows it before
it asks the node anything. Before each recovery the leader forwards all profiles that it has, so every member
knows those of all nodes in the recovery. `state.profiles` keeps a node's profile as long as its link is up.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.quorum import ARBITERS, QUORUM_CONFIGS, SHRINKING
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.constants import Capability
from ctdbpy.wire.profiles import (
    ACCOUNT_SIDS,
    CLUSTER_PAUSE,
    CONFIRMED_COPIES,
    DESIRED_STATE,
    DIRECTORY_REBUILD,
    EARLY_COMMITS,
    FORWARDED_CLIENTS,
    GUARDED_FAILBACK,
    HEALTH_CHECKS,
    HISTORIES,
    NAMED_FAULTS,
    PERSISTENT_HANDLES,
    PLANNED_CHANGES,
    PROCESS_ENDS,
    RISK_REPORTS,
    SHARE_PURPOSES,
    TWO_PASS_VACUUM,
    UNDECIDED_COPIES,
    VERIFIED_COPIES,
    WRITE_THROUGH_DEFAULT,
    Profile,
    Profiles,
    join_names,
)
from ctdbpy.wire.srvids import SRVID_PROFILES

#: Feature: as leader, the node wants the reply to a freeze to say whether the copy is empty.
EMPTY_COPIES: Final = "empty-copies"
#: Feature: as holder of a lock file that is the quorum, the node writes the generation into it.
LOCK_VALUE: Final = "lock-value"
#: Feature: PauseTolerance is 10 s unless it is set.
TOLERANT_DEFAULT: Final = "tolerant-default"
#: Feature: the node knows the lmasters of ranges of keys.
KEY_RANGES: Final = "key-ranges"
#: What this release can do and ctdbd or older releases cannot, one word each. A word stays for as long as a
#: release that may run beside this one looks for it.
FEATURES: Final = (
    QUORUM_CONFIGS,
    EMPTY_COPIES,
    EARLY_COMMITS,
    HISTORIES,
    LOCK_VALUE,
    HEALTH_CHECKS,
    PERSISTENT_HANDLES,
    TOLERANT_DEFAULT,
    DESIRED_STATE,
    SHARE_PURPOSES,
    PLANNED_CHANGES,
    KEY_RANGES,
    UNDECIDED_COPIES,
    VERIFIED_COPIES,
    ARBITERS,
    CLUSTER_PAUSE,
    GUARDED_FAILBACK,
    DIRECTORY_REBUILD,
    TWO_PASS_VACUUM,
    CONFIRMED_COPIES,
    NAMED_FAULTS,
    WRITE_THROUGH_DEFAULT,
    ACCOUNT_SIDS,
    PROCESS_ENDS,
    FORWARDED_CLIENTS,
    RISK_REPORTS,
    SHRINKING,
)


def own_profile(state: State) -> Profile:
    """This node's profile. See `wire.profiles` for how to add a field."""
    generation, shut_out = state.sites.shut_out
    generations = (state.data_generation, *state.begun_generations)
    optional = {
        "term": state.leadership.term.text if state.leadership.term else "",
        "lmaster": "" if state.capabilities & Capability.LMASTER else "no",
        "shut_out": " ".join(map(str, (generation, *sorted(shut_out)))) if shut_out else "",
        "storage": " ".join(state.storage.addresses),
        "storage_mounts": " ".join(state.storage.mounts),
        "boot": state.config.boot_id if state.config.has_storage_driver else "",
        "file": state.file_digest,
        "storage_cost": state.storage.delay_reason,
        "parts": state.parts.text,
        "failed": join_names(state.faults.failed),
        "hung": join_names(state.faults.hung),
        "domain": "awaited" if state.awaits_domain else "",
        "manager": "pacemaker" if state.config.is_under_agent else "",
        "paused": "yes" if state.is_cluster_paused else "",
        "retiring": "yes" if state.is_retiring else "",
        "fallback": "lock" if state.config.falls_back_to_lock else "",
        "arbiter": _arbiter_field(state),
        "unfenced": " ".join(map(str, state.pending_fences)),
        "generations": " ".join(map(str, generations)) if state.policy.lock_is_quorum else "",
    }
    return Profile.of(
        state.pnn,
        version=state.config.release,
        features=" ".join(each for each in FEATURES if each not in state.config.withheld_features),
        quorum=state.quorum.value,
        agreement=state.quorum_config.text,
        wanted=state.configured_rule.text,
        waits=state.quorum_change_blocker if state.is_leader else "",
        lock=state.lock.view,
        lock_doubt=str(state.lock.doubt or ""),
        lock_disk=state.lock.disk,
        recovery=str(state.recovery_failure or state.step_down_reason or ""),
        security=state.link_states.setting,
        links=state.link_states.text,
        keys=" ".join(state.keys),
        watchdog=str(state.config.watchdog_ms or ""),
        holding=state.data_status,
        kernel=state.config.kernel,
        disk=state.disk.state.value if state.disk.state is not None else "",
        **{name: text for name, text in optional.items() if text},
    )


def _arbiter_field(state: State) -> str:
    arbiter = state.arbiter
    is_asked = state.quorum_config.arbiter and state.pnn in state.quorum_config.rule.voters
    return f"{arbiter.status.value} {arbiter.release}".rstrip() if is_asked else ""


class NodeProfiles:
    """Sends this node's profile, and keeps those of others."""

    def __init__(self, state: State) -> None:
        self._state = state
        #: The facts from which the current profile was made.
        self._last_inputs: object = None
        #: Nodes that have received the current profile.
        self._sent_to: set[int] = set()

    def begin(self) -> None:
        """Listen to profiles of other nodes."""
        self._state.listen(SRVID_PROFILES, self._on_profiles)

    def reconcile(self) -> None:
        """Send the current profile to connected nodes that do not have it yet."""
        state = self._state
        # This runs after each step, so compare the facts first: making a profile takes longer.
        inputs = (
            *(
                state.quorum_config,
                state.configured_rule,
                state.quorum_change_blocker,
                state.is_leader,
                state.leadership.term,
            ),
            *(
                state.lock.view,
                state.lock.doubt,
                state.lock.disk,
                state.recovery_failure,
                state.step_down_reason,
            ),
            *(state.link_states, state.keys, state.disk.state, state.capabilities, state.sites.shut_out),
            *(state.data_status, state.storage.addresses, state.storage.delay_reason, state.file_digest),
            state.data_generation,
            state.begun_generations,
            state.pending_fences,
            state.storage.mounts,
            state.parts.text,
            state.faults,
            state.awaits_domain,
            state.is_cluster_paused,
            state.is_retiring,
            _arbiter_field(state),
        )
        if inputs != self._last_inputs:
            self._last_inputs = inputs
            own = own_profile(state)
            if own != state.profiles.get(state.pnn):
                state.profiles[state.pnn] = own
                self._sent_to.clear()
            # `recovery.joint_quorum` may have changed the stored profile already. Remote nodes learn of a new
            # quorum config only from this message.
            self._sent_to -= state.sites.remote
        if state.linked != self._sent_to:
            data = Profiles((state.profiles[state.pnn],)).pack()
            for pnn in sorted(state.linked - self._sent_to):
                state.send_message(pnn, SRVID_PROFILES, data)
            self._sent_to = set(state.linked)

    def link_down(self, pnn: int) -> None:
        """Drop a lost node's profile: it may return with another release."""
        self._sent_to.discard(pnn)
        if pnn != self._state.pnn:
            self._state.profiles.pop(pnn, None)
            self._state.profile_changes += 1

    def _on_profiles(self, source: int, data: bytes) -> None:
        state = self._state
        if source == state.pnn or state.peer(source) is None:
            return
        try:
            entries = Profiles.unpack(data).entries
        except ProtocolError as reason:
            state.log(LogLevel.WARNING, f"profiles from node {source} dropped: {reason}")
            return
        state.profile_changes += 1
        for entry in (each.cleaned() for each in entries):
            if entry.pnn == source:
                state.profiles[source] = entry
            elif source == state.leader and state.peer(entry.pnn) is not None:
                # What the node has said itself is at least as new.
                state.profiles.setdefault(entry.pnn, entry)


def was_shut_out(state: State, pnn: int, generation: int) -> bool:
    """True if some node says that this generation continued without the remote node `pnn`."""
    reports = (profile.get("shut_out").split() for profile in state.profiles.values())
    return any(words[:1] == [str(generation)] and str(pnn) in words[1:] for words in reports)


def forward_profiles(state: State, nodes: Iterable[int]) -> None:
    """Before a recovery: tell these nodes what this leader knows of each node."""
    known = Profiles(tuple(state.profiles[pnn] for pnn in sorted(state.profiles))).pack()
    for pnn in nodes:
        if pnn != state.pnn:
            state.send_message(pnn, SRVID_PROFILES, known)

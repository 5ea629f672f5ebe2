# SPDX-License-Identifier: GPL-3.0-or-later
"""What the parts of the hand-over share: the last known facts, the clocks, and the running jobs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ctdbpy.servers.nfs.handover.core import effects
from ctdbpy.servers.nfs.handover.core.effects import Effect, Job
from ctdbpy.servers.nfs.handover.core.model import Health, Records, Traits

NEVER: Final = float("-inf")
#: The pause after a job has failed.
RETRY_S: Final = 0.5
#: A longer time between two steps was a pause of this host.
_STEP_MAX_S: Final = 2.0


def queue_of(job: Job) -> str:
    """Jobs of one queue run one at a time. Each thing that can hang has a queue of its own."""
    match job:
        case effects.BeginGrace() | effects.RenewGrace():
            return "grace"
        case effects.Admit() | effects.Observe():
            return "clients"
        case effects.Release():
            return "release"
        case effects.CheckStorage():
            return "stalls"
        case effects.Evict():
            return "storage"
        case effects.BlockPorts():
            return "ports"
        case effects.RouteLocks():
            return "routing"
        case effects.Commit():
            return "database"
        case effects.Notify():
            return f"notify {job.address} {job.epoch}"


class State:
    """service_s: a clock that stops while this node cannot serve. Clients' timeouts run on it."""

    def __init__(self, pnn: int, now_s: float) -> None:
        self.pnn = pnn
        self.started_s = self.now_s = now_s
        self.service_s = 0.0
        self.nodes: Mapping[int, Health] = {}
        self.configured: frozenset[str] = frozenset()
        self.remote: frozenset[int] = frozenset()
        self.left_out: frozenset[int] = frozenset()
        self.routed: frozenset[int] = frozenset()
        self.is_recovering = True
        self.has_daemon = True
        self.server = ""
        self.traits = Traits()
        self.records = Records()
        self.has_records = False
        self.effects: list[Effect] = []
        #: By queue: when its running job began, and the error of its last job.
        self.running: dict[str, float] = {}
        self.errors: dict[str, str] = {}
        self._retry_s: dict[str, float] = {}

    @property
    def is_active(self) -> bool:
        """Whether this node's daemon runs, and is neither banned nor stopped."""
        return self.nodes.get(self.pnn, "inactive") != "inactive"

    @property
    def is_in_service(self) -> bool:
        """Whether this node is a member of a working cluster, so that it can change the database."""
        return self.is_active and not self.is_recovering

    def advance(self, now_s: float) -> None:
        """Set the clocks."""
        if self.is_in_service:
            self.service_s += min(now_s - self.now_s, _STEP_MAX_S)
        self.now_s = now_s

    def log(self, text: str) -> None:
        """Log a routine step."""
        self.effects.append(effects.Log(text))

    def warn(self, text: str) -> None:
        """Log something that may cost clients their locks."""
        self.effects.append(effects.Log(text, is_warning=True))

    def start(self, job: Job) -> bool:
        """Start a job, unless its queue is busy or has just had a failure."""
        queue = queue_of(job)
        if queue in self.running or self.now_s < self._retry_s.get(queue, NEVER):
            return False
        self._retry_s.pop(queue, None)
        self.running[queue] = self.now_s
        self.effects.append(job)
        return True

    def finish(self, job: Job, error: str) -> float:
        """Free a job's queue, and return when the job began."""
        queue = queue_of(job)
        if error != self.errors.pop(queue, "") and error:
            self.warn(error)
        if error:
            self.errors[queue], self._retry_s[queue] = error, self.now_s + RETRY_S
        return self.running.pop(queue)

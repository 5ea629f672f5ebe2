# SPDX-License-Identifier: GPL-3.0-or-later
"""What a subject declares in its `subject.py`: services, jobs and node actions.

Commands and the events of a failover import these declarations, and have to start fast. So a declaration
names its code with a lambda over a `lazy_import`, which the type checker follows:

    if TYPE_CHECKING:
        from ctdbpy.servers.storage import space
    else:
        (space,) = lazy_import("ctdbpy.servers.storage", "space")

    MEASURE_SPACE = Action("space.measure", lambda: space.measure, needs_trust=False)

Names travel between nodes, and between processes from before and after an upgrade. Never change one.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, TypeVar

if TYPE_CHECKING:
    from ctdbpy.conditions.condition import Condition
    from ctdbpy.runtime.event import Event
    from ctdbpy.runtime.node import Node

P = ParamSpec("P")
R = TypeVar("R")


@dataclass(frozen=True, slots=True)
class Service:
    """The handler of events. An event script calls it with `run_service NAME`.

    handler: raises ServiceError if the event fails.
    tolerates_check_errors: its `monitor` only checks, so a bug there makes no node unhealthy. Otherwise it
        also configures the node, and any error fails the event.
    node_events: those that it gets from 00.ctdb, if it has no script of its own. It gets them if `is_needed`,
        after the services with a lower `order`, and unless one of these has failed. In `monitor`, the
        desired state has the default order: what it depends on comes before, and what only reports after.
    """

    name: str
    handler: Callable[[], Callable[[Node, Event], None]]
    tolerates_check_errors: bool = False
    node_events: tuple[str, ...] = ()
    order: int = 50
    is_needed: Callable[[Node, Event], bool] = lambda _node, _event: True

    def run(self, node: Node, event: Event) -> None:
        """Import the handler if necessary, and call it."""
        handler = self.handler()
        handler(node, event)


@dataclass(frozen=True, slots=True)
class Job:
    """One kind of background work.

    function: gets the node and the job's arguments. It returns None if all is well.
    timeout_s: a longer run is killed. None for a watcher, which keeps running, and ends by itself.
    interval_s: it runs so long after its last run, even if its inputs are the same.
    inputs: what its result depends on, as a value with a stable `repr`. Each health check calls this, so it
        has to be cheap, and must not touch the cluster file system.
    retry_s: the least delay of a retry. With `retry_max_s`, it grows by that much with each failure.
    is_essential: data or access rights depend on it. So it also runs if no agent starts, or /run is full.
    is_rare: the agent does not load its code in advance.
    """

    name: str
    function: Callable[[], Callable[Concatenate[Node, ...], Outcome | None]]
    timeout_s: float | None
    interval_s: float | None = None
    inputs: Callable[[Node], object] = lambda _node: None
    retry_s: float = 2.0
    retry_max_s: float = 0.0
    is_essential: bool = False
    is_rare: bool = False


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a job's run. The node's status shows the conditions until the next run has ended.

    conditions: None if this run could not check them. Those of the last run then stay.
    """

    conditions: Sequence[Condition] | None = ()
    needs_retry: bool = False


@dataclass(frozen=True, slots=True)
class Action(Generic[P, R]):
    """A function that a node's daemon runs as root for an administrator's command.

    Node actions let the API, which has no privileges, use Samba's tools, and they reach all nodes without
    ssh. Arguments and results travel as JSON between releases, so only add fields.

    function: raises CtdbpyError, or returns a value that JSON can carry.
    script: the event script whose options the function's node has.
    needs_trust: the action is refused over a link without TLS, which proves only the sender's address.
    is_rare: the agent does not load its code in advance.
    """

    name: str
    function: Callable[[], Callable[Concatenate[Node, P], R]]
    script: str = "00.ctdb"
    needs_trust: bool = True
    is_rare: bool = False


@dataclass(frozen=True, slots=True)
class Resident:
    """A process that runs for months, and that a failover needs. The agent forks it, to save memory.

    words: how its command begins, after `python -P -m`. main: reads `sys.argv`, and returns the exit status.
    """

    words: tuple[str, ...]
    main: Callable[[], Callable[[], int]]


@dataclass(frozen=True, slots=True)
class Preload:
    """Modules that the subject's code imports late, and needs often. The agent loads them in advance."""

    modules: tuple[str, ...]


class _LazyModule:
    def __init__(self, name: str) -> None:
        self.__name = name

    def __getattr__(self, attribute: str) -> Any:
        return getattr(importlib.import_module(self.__name), attribute)


def lazy_import(package: str, *modules: str) -> tuple[Any, ...]:
    """These modules of a package. Each one is imported when one of its attributes is first used."""
    return tuple(_LazyModule(f"{package}.{module}") for module in modules)

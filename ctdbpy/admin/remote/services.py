# SPDX-License-Identifier: GPL-3.0-or-later
"""The commands of the API as typed methods of its clients.

`client.nodes.drain(node=2)` takes the arguments of `ctdbpy.admin.commands.nodes.drain` and returns its
answer. In the asyncio client the same is awaited.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, overload

from ctdbpy.admin.commands import (
    addresses,
    cluster,
    configuration,
    counters,
    daemons,
    databases,
    fences,
    nodes,
    reasons,
    scripts,
)
from ctdbpy.admin.commands.answers import Answer
from ctdbpy.client.nodes import Cluster

P = ParamSpec("P")
R = TypeVar("R", bound=Answer)


class Blocking(ABC):
    """Calls that wait for the answer."""

    @abstractmethod
    def call(self, command: Callable[Concatenate[Cluster, P], R], *args: P.args, **kwargs: P.kwargs) -> R:
        """Send a command and return its answer. Raises ApiError."""


class Waiting(ABC):
    """Calls that are awaited."""

    @abstractmethod
    async def call(
        self, command: Callable[Concatenate[Cluster, P], R], *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Send a command and return its answer. Raises ApiError."""


class Method(Generic[P, R]):
    """A command as a method."""

    def __init__(self, command: Callable[Concatenate[Cluster, P], R]) -> None:
        self._command = command
        self.__doc__ = command.__doc__

    @overload
    def __get__(self, service: Service[Blocking], owner: type[Any]) -> Callable[P, R]: ...
    @overload
    def __get__(self, service: Service[Waiting], owner: type[Any]) -> Callable[P, Awaitable[R]]: ...
    def __get__(self, service: Any, owner: type[Any]) -> Any:
        def method(*args: P.args, **kwargs: P.kwargs) -> Any:
            return service.client.call(self._command, *args, **kwargs)

        method.__doc__ = self.__doc__
        return method


C = TypeVar("C", Blocking, Waiting)


class Service(Generic[C]):
    """One service of the API, through a client."""

    def __init__(self, client: C) -> None:
        self.client: C = client


class ClusterService(Service[C]):
    """Whether the cluster serves, why not, its leader, and how busy it is."""

    judge = Method(cluster.judge)
    status = Method(cluster.status)
    leader = Method(cluster.leader)
    lmasters = Method(cluster.lmasters)
    mode = Method(cluster.mode)
    lock_status = Method(cluster.lock_status)
    why = Method(reasons.why)
    why_address = Method(reasons.why_address)
    why_recovery = Method(reasons.why_recovery)
    activity = Method(counters.activity)
    recover = Method(cluster.recover)


class NodesService(Service[C]):
    """States of nodes, and orders that take them out of service and back."""

    list = Method(nodes.list_)
    ping = Method(nodes.ping)
    uptime = Method(nodes.uptime)
    roles = Method(nodes.roles)
    history = Method(counters.history)
    drain = Method(nodes.drain)
    resume = Method(nodes.resume)
    disable = Method(nodes.disable)
    enable = Method(nodes.enable)
    stop = Method(nodes.stop)
    continue_ = Method(nodes.continue_)
    ban = Method(nodes.ban)
    unban = Method(nodes.unban)
    set_role = Method(nodes.set_role)
    shutdown = Method(nodes.shutdown)
    confirm_off = Method(nodes.confirm_off)
    reload = Method(daemons.reload)
    statistics_reset = Method(counters.statistics_reset)
    statistics = Method(counters.statistics)
    runstate = Method(daemons.runstate)
    pid = Method(daemons.pid)
    process = Method(daemons.process)


class AddressesService(Service[C]):
    """Which node serves each public address, and orders that move them."""

    list = Method(addresses.list_)
    info = Method(addresses.info)
    interfaces = Method(addresses.interfaces)
    connections = Method(addresses.connections)
    move = Method(addresses.move)
    distribute = Method(addresses.distribute)
    add = Method(addresses.add)
    delete = Method(addresses.delete)
    reload = Method(addresses.reload)
    link_state = Method(addresses.link_state)
    announce = Method(addresses.announce)
    connection_add = Method(addresses.connection_add)
    connection_delete = Method(addresses.connection_delete)


class DatabasesService(Service[C]):
    """Databases and their records."""

    list = Method(databases.list_)
    status = Method(databases.status)
    hot = Method(databases.hot)
    why = Method(databases.why)
    get = Method(databases.get)
    put = Method(databases.put)
    attach = Method(databases.attach)
    detach = Method(databases.detach)
    wipe = Method(databases.wipe)
    vacuum = Method(databases.vacuum)
    mode = Method(databases.mode)
    freeze = Method(databases.freeze)
    thaw = Method(databases.thaw)
    seqnum = Method(databases.seqnum)
    statistics = Method(databases.statistics)
    load = Method(databases.load)
    push = Method(databases.push)


class FencesService(Service[C]):
    """Fence devices, which switch off lost nodes."""

    status = Method(fences.status)
    test = Method(fences.test)
    history = Method(fences.history)


class ScriptsService(Service[C]):
    """Event scripts of the node that is asked."""

    status = Method(scripts.status)
    run = Method(scripts.run)


class ConfigurationService(Service[C]):
    """Settings, tunables, and the log level."""

    show = Method(configuration.show)
    tunables = Method(configuration.tunables)
    log_level = Method(configuration.log_level)
    check = Method(configuration.check)
    apply = Method(configuration.apply)
    set_tunable = Method(configuration.set_tunable)
    set_log_level = Method(configuration.set_log_level)
    get_tunable = Method(configuration.get_tunable)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Turns commands into typed methods, for the generated module `services`.

`client.nodes.drain(node=2)` takes the arguments of `ctdbpy.admin.commands.nodes.drain` and returns its
answer. In the asyncio client the same is awaited.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, overload

from ctdbpy.admin.commands.answers import Answer
from ctdbpy.client.nodes import Cluster

P = ParamSpec("P")
R = TypeVar("R", bound=Answer)


class BlockingCaller(ABC):
    """A client whose calls block."""

    @abstractmethod
    def call(self, command: Callable[Concatenate[Cluster, P], R], *args: P.args, **kwargs: P.kwargs) -> R:
        """Send a command and return its answer. Raises ApiError."""


class AsyncCaller(ABC):
    """A client whose calls are awaited."""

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
    def __get__(self, service: Service[BlockingCaller], owner: type[Any]) -> Callable[P, R]: ...
    @overload
    def __get__(self, service: Service[AsyncCaller], owner: type[Any]) -> Callable[P, Awaitable[R]]: ...
    def __get__(self, service: Any, owner: type[Any]) -> Any:
        def method(*args: P.args, **kwargs: P.kwargs) -> Any:
            return service.client.call(self._command, *args, **kwargs)

        method.__doc__ = self.__doc__
        return method


C = TypeVar("C", BlockingCaller, AsyncCaller)


class Service(Generic[C]):
    """One service of the API, through a client."""

    def __init__(self, client: C) -> None:
        self.client: C = client

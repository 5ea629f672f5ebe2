# SPDX-License-Identifier: GPL-3.0-or-later
"""What each function on a node gets: its paths, the options of an event script, and its daemon."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ctdbpy.conditions.condition import Condition
from ctdbpy.config.paths import Paths
from ctdbpy.errors import CheckError, ConfigError

if TYPE_CHECKING:
    from ctdbpy.client.authors import Author
    from ctdbpy.client.connection import Connection

#: A link in `Node.state` to the directory of the persistent databases, which `init` makes.
PERSISTENT_DATABASES: Final = "persistent-databases"


@dataclass(frozen=True, slots=True)
class Node:
    """This node, as one event, job, node action or command sees it.

    base: /etc/ctdb. state: the services' own directory. `00.ctdb` empties it when the daemon starts, except
        `lasting`. environ: the variables of one event script, with its options.
    warnings: lines for the log that do not make the work fail.
    conditions: problems that do not make the work fail. `ctdbctl status` shows those of a health check.
        With one of level ERROR the verdict is ERROR, but the node stays healthy and keeps its addresses.
    output: lines for callers other than the daemon, such as the `ctdb` tool.
    report_wait: prints at once what an event waits for, because it may be killed before it finishes.
    author: who has asked for a node action. None for what the node does by itself.
    is_starting: the node starts its servers, and so replaces those that still run.
    is_health_check: the work is a part of `monitor`, which is repeated every few seconds.
    """

    base: Path
    state: Path
    environ: Mapping[str, str] = field(repr=False)
    warnings: list[str] = field(default_factory=list)
    conditions: list[Condition] = field(default_factory=list)
    output: list[str] = field(default_factory=list)
    report_wait: Callable[[Condition], None] = field(default=lambda _wait: None, repr=False)
    author: Author | None = None
    is_starting: bool = False
    is_health_check: bool = False

    @classmethod
    def from_environment(cls, environ: Mapping[str, str]) -> Node:
        """The node of a program that was started with this environment."""
        base = Path(environ.get("CTDB_BASE", "/etc/ctdb"))
        # Node actions do not run through `functions`, which makes the same choice.
        var = base / "var" if environ.get("CTDB_TEST_MODE") else Path("/var/lib/ctdb")
        state = Path(environ.get("CTDB_SCRIPT_VARDIR", var / "scripts"))
        return cls(base, state, dict(environ))

    @property
    def default_paths(self) -> Paths:
        """The daemon's paths, apart from those that its settings change. Raises CheckError."""
        try:
            return replace(Paths.from_environment(self.environ), etc=self.base)
        except ConfigError as error:
            raise CheckError(str(error)) from None

    @property
    def daemon_socket(self) -> Path:
        """The daemon's socket. It depends on no file. Raises CheckError."""
        return self.default_paths.socket

    def connect(self, *, timeout_s: float | None = None) -> Connection:
        """Connect to the daemon, by default with the client's timeout. Raises CtdbpyError."""
        # Imported here, because most events of a failover need no connection.
        from ctdbpy.client.connection import Connection

        if timeout_s is None:
            return Connection(self.daemon_socket)
        return Connection(self.daemon_socket, timeout_s=timeout_s)

    def has_database(self, name: str) -> bool:
        """Whether this node has a persistent database of this name. It asks no daemon."""
        return any((self.state / PERSISTENT_DATABASES).glob(f"{name}.*"))

    def state_dir(self, service: str) -> Path:
        """The directory where a service keeps files for its next events. It is created if needed."""
        directory = self.state / service
        directory.mkdir(parents=True, exist_ok=True)
        return directory

    def is_enabled(self, script: str) -> bool:
        """Whether an event script, such as "50.samba", is enabled on this node."""
        return os.access(self.base / "events" / "legacy" / f"{script}.script", os.X_OK)

    # -- options: an invalid value gives one line that names the option ------------------------------------

    def option(self, option: str, default: str = "") -> str:
        """An option's value; one that is empty counts as not set."""
        return self.environ.get(option, "") or default

    def option_list(self, option: str, default: str = "") -> tuple[str, ...]:
        """An option's value, split at whitespace."""
        return tuple(self.option(option, default).split())

    def option_bool(self, option: str, *, default: bool) -> bool:
        """An option that is yes or no. Raises ServiceError."""
        value = self.environ.get(option, "")
        if not value:
            return default
        # Imported here, because the parsers would delay the events of a failover.
        from ctdbpy.config.parsing.quantities import parse_bool
        from ctdbpy.config.parsing.values import InvalidValue

        try:
            return parse_bool(value)
        except InvalidValue:
            raise self.option_error(option, "it must be 'yes' or 'no'") from None

    def option_int(self, option: str, default: int, *, minimum: int = 0, maximum: int | None = None) -> int:
        """An option that is an integer from `minimum` to `maximum`. Raises ServiceError."""
        value = self.option(option)
        if not value:
            return default
        bounds = f"from {minimum}" + ("" if maximum is None else f" to {maximum}")
        try:
            number = int(value)
        except ValueError:
            raise self.option_error(option, f"it must be a whole number {bounds}") from None
        if number < minimum or (maximum is not None and number > maximum):
            raise self.option_error(option, f"it must be {bounds}")
        return number

    def option_error(self, option: str, rule: str) -> CheckError:
        """The error for an invalid option value."""
        value = self.environ.get(option, "")
        return CheckError(f"cannot use {option}='{value}' of '{self.base}/script.options': {rule}")

# SPDX-License-Identifier: GPL-3.0-or-later
"""The event that a service handles, and the table of services."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CheckError

if TYPE_CHECKING:
    from ctdbpy.client.authors import Author

#: Name of a service -> its module, which has `run(event: Event) -> None` and raises ServiceError.
#: Names and their events must not change: processes from before a package upgrade still use them.
SERVICES: Final[dict[str, str]] = {
    "alerts": "ctdbpy.alerts.node_files",
    "backup": "ctdbpy.backup.database_backup",
    "database": "ctdbpy.system.database",
    "continuous": "ctdbpy.nas.hosts.continuous",
    "dcerpcd": "ctdbpy.servers.smb.dcerpcd",
    "domain": "ctdbpy.servers.domain.follower",
    "functions": "ctdbpy.runtime.functions",
    "iscsi": "ctdbpy.servers.iscsi.events",
    "keytabs": "ctdbpy.servers.domain.keytabs",
    "lvs": "ctdbpy.servers.network.lvs",
    "maintenance": "ctdbpy.maintenance.own_record",
    "multipath": "ctdbpy.servers.storage.multipath",
    "nas": "ctdbpy.nas.reconciling.triggers",
    "natgw": "ctdbpy.servers.network.natgw",
    "netbios": "ctdbpy.servers.smb.nmbd",
    "new_node": "ctdbpy.nas.reconciling.triggers",
    "nfs": "ctdbpy.servers.nfs.events",
    "nfs_addresses": "ctdbpy.servers.nfs.address_events",
    "nightly_backup": "ctdbpy.backup.nightly_backup",
    "nlm": "ctdbpy.servers.nfs.locking.nlm",
    "policy_routing": "ctdbpy.servers.network.policy_routing",
    "reclock": "ctdbpy.servers.storage.reclock",
    "risks": "ctdbpy.diagnosis.risks",
    "samba": "ctdbpy.servers.smb.smbd",
    "statd": "ctdbpy.servers.nfs.statd",
    "system": "ctdbpy.system.resources",
    "winbind": "ctdbpy.servers.domain.winbind",
}


@dataclass(frozen=True, slots=True)
class ScriptEvent:
    """One event, with the options that the script has loaded into its environment.

    name: such as "monitor". arguments: those that upstream passes with this event. base: /etc/ctdb.
    state: the services' own directory. `00.ctdb` empties it when the daemon starts, except `lasting`.
    warnings: lines for the log that do not make the event fail.
    conditions: problems that do not make the event fail. `ctdbctl status` shows those of a `monitor` event.
    With one of level ERROR the verdict is ERROR, but the node stays healthy and keeps its addresses.
    output: lines for callers other than the daemon, such as the `ctdb` tool.
    report_wait: prints at once what the event waits for, because it may be killed before it finishes.
    author: who has asked for a node action. None for what the node does by itself.
    """

    name: str
    arguments: tuple[str, ...]
    base: Path
    state: Path
    environ: Mapping[str, str] = field(repr=False)
    warnings: list[str] = field(default_factory=list)
    conditions: list[Condition] = field(default_factory=list)
    output: list[str] = field(default_factory=list)
    report_wait: Callable[[Condition], None] = field(default=lambda _wait: None, repr=False)
    author: Author | None = None

    @classmethod
    def from_environment(cls, name: str, arguments: Sequence[str], environ: Mapping[str, str]) -> ScriptEvent:
        """The event of a script that was started with this environment."""
        base = Path(environ.get("CTDB_BASE", "/etc/ctdb"))
        # Node actions do not run through `functions`, which makes the same choice.
        var = base / "var" if environ.get("CTDB_TEST_MODE") else Path("/var/lib/ctdb")
        state = Path(environ.get("CTDB_SCRIPT_VARDIR", var / "scripts"))
        return cls(name, tuple(arguments), base, state, environ)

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

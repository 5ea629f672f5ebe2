# SPDX-License-Identifier: GPL-3.0-or-later
"""The web UI's queries that start processes on the nodes, and may therefore hang with a file system.

They have their own threads, so they never delay the verdict. Equal queries share one run.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from ctdbpy.admin.commands import (
    access,
    addresses,
    alerts,
    clients,
    domain,
    exports,
    holders,
    luns,
    shares,
    users,
)
from ctdbpy.admin.commands.answers import to_json_data
from ctdbpy.admin.commands.definition import Command
from ctdbpy.api.command_runner import CommandRunner, cache_key
from ctdbpy.client.tasks import spawn
from ctdbpy.errors import CtdbpyError

#: Each is named after its action. As a query it is a dry run, whatever the request says.
_DRY_RUNS: Final[Mapping[str, Command]] = {"share-grant": shares.grant, "share-revoke": shares.revoke}
QUERIES: Final[Mapping[str, Command]] = {
    "shares": shares.list_,
    "exports": exports.list_,
    "luns": luns.list_,
    "directories": shares.directories,
    "groups": shares.groups,
    "users": users.list_,
    "local-groups": users.list_groups,
    "alerts": alerts.list_,
    "clients": clients.list_,
    "files": clients.files,
    "holders": holders.holders,
    "distribute-holders": addresses.distribute_holders,
    "why-file": clients.why_file,
    "plan-close": clients.plan_close,
    "domain": domain.status,
    "access": access.access,
    **_DRY_RUNS,
}
#: These are for administrators. Any role may run the others.
ADMIN_QUERIES: Final = ("directories", "groups", "access", *_DRY_RUNS)
#: Further queries are refused, not queued.
RUNNING_MAX: Final = 9


class SlowQueries:
    """Runs the queries of all browsers."""

    def __init__(self, runner: CommandRunner) -> None:
        self._runner = runner
        self._pool = ThreadPoolExecutor(RUNNING_MAX, "web query")
        self._running: dict[object, tuple[asyncio.Task[None], dict[str, Any]]] = {}

    async def ask(self, name: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
        """The answer as JSON data, or `{"error": why}`. The query goes on if the caller is cancelled."""
        if name in _DRY_RUNS:
            arguments = {**arguments, "dry_run": True}
        key = cache_key(name, (), arguments)
        if key not in self._running:
            if len(self._running) >= RUNNING_MAX:
                return {"error": f"{RUNNING_MAX} queries are still waiting for the nodes; try again later"}
            result: dict[str, Any] = {}
            task = spawn(name, self._run(QUERIES[name], arguments, result), lambda _: self._running.pop(key))
            self._running[key] = task, result
        task, result = self._running[key]
        await asyncio.shield(task)
        return result

    async def _run(self, query: Command, arguments: Mapping[str, Any], result: dict[str, Any]) -> None:
        try:
            result |= to_json_data(await self._runner.run_uncached(query, pool=self._pool, **arguments))
        except CtdbpyError as error:
            result["error"] = str(error)

# SPDX-License-Identifier: GPL-3.0-or-later
"""What the views of the web UI ask for. Many queries start processes on the nodes, and may hang with them.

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
    backups,
    clients,
    databases,
    domain,
    drains,
    exports,
    fences,
    holders,
    logs,
    luns,
    reasons,
    shares,
    snapshots,
    summary,
    usage,
    users,
)
from ctdbpy.admin.commands.answers import to_json_data
from ctdbpy.admin.commands.definition import Command, Role
from ctdbpy.admin.commands.table import ROLES
from ctdbpy.api.command_runner import CommandRunner, cache_key
from ctdbpy.api.web import details, graphs, own_addresses, scripts
from ctdbpy.api.web.actions import ACTIONS
from ctdbpy.api.web.wording import reword
from ctdbpy.client.tasks import spawn
from ctdbpy.errors import CtdbpyError

#: As a query, each of these actions is a dry run, whatever the request says.
_DRY_RUNS: Final = {name: ACTIONS[name] for name in ("share-grant", "share-revoke")}
QUERIES: Final[Mapping[str, Command]] = {
    "overview": summary.overview,
    "usage": usage.history,
    "shares": shares.list_,
    "share": shares.show,
    "share-options": shares.options,
    "exports": exports.list_,
    "luns": luns.list_,
    "snapshots": snapshots.list_,
    "access": access.access,
    "directories": shares.directories,
    "groups": shares.groups,
    "users": users.list_,
    "local-groups": users.list_groups,
    "clients": clients.list_,
    "files": clients.files,
    "why-file": clients.why_file,
    "plan-close": clients.plan_close,
    "holders": holders.holders,
    "distribute-holders": addresses.distribute_holders,
    "drains": drains.list_,
    "node": details.node_details,
    "address": details.address_details,
    "own-addresses": own_addresses.read,
    "scripts": scripts.monitor_results,
    "fences": fences.status,
    "databases": databases.list_,
    "smb-clients": graphs.count_smb_clients,
    "load": graphs.read_history,
    "contested": graphs.read_contested,
    "backups": backups.list_,
    "changes": reasons.events,
    "log": logs.read,
    "alerts": alerts.list_,
    "domain": domain.status,
    **{name: action.command for name, action in _DRY_RUNS.items()},
}
#: Further queries are refused, not queued.
RUNNING_MAX: Final = 16


def role_of(name: str) -> Role:
    """The role that a query needs. The web UI's own functions only read."""
    return ROLES.get(QUERIES[name], Role.VIEW)


class Queries:
    """Runs the queries of all browsers."""

    def __init__(self, runner: CommandRunner) -> None:
        self._runner = runner
        self._pool = ThreadPoolExecutor(RUNNING_MAX, "web query")
        self._running: dict[object, tuple[asyncio.Task[None], dict[str, Any]]] = {}
        self._outdated: set[object] = set()

    def outdate(self) -> None:
        """Something has changed, which the queries that run now may have missed."""
        self._outdated = set(self._running)

    async def ask(self, name: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
        """The answer as JSON data, or `{"error": why}`. The query goes on if the caller is cancelled."""
        if name in _DRY_RUNS:
            arguments = {**arguments, "dry_run": True}
        key = cache_key(name, (), arguments)
        if key in self._outdated:
            # A second run beside it would take another thread at each change, for as long as both hang.
            await asyncio.shield(self._running[key][0])
        if key not in self._running:
            if len(self._running) >= RUNNING_MAX:
                return {"error": f"{RUNNING_MAX} queries are still waiting for the nodes; try again later"}
            result: dict[str, Any] = {}
            self._running[key] = spawn(name, self._run(key, name, arguments, result)), result
        task, result = self._running[key]
        await asyncio.shield(task)
        return result

    async def _run(
        self, key: object, name: str, arguments: Mapping[str, Any], result: dict[str, Any]
    ) -> None:
        def say(text: str) -> str:
            return reword(text, _DRY_RUNS.get(name), arguments.values())

        try:
            answer = await self._runner.run_uncached(QUERIES[name], pool=self._pool, **arguments)
            result |= await asyncio.to_thread(to_json_data, answer)
            if name in _DRY_RUNS and result.get("warning"):
                result["warning"] = say(result["warning"])
            if result.get("warnings"):
                result["warnings"] = [say(each) for each in result["warnings"]]
        except CtdbpyError as error:
            result["error"] = say(str(error))
        finally:
            del self._running[key]
            self._outdated.discard(key)

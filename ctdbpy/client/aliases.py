# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps the old names of modules that have moved from `ctdbpy.client` to `ctdbpy.admin` importable."""

from __future__ import annotations

import importlib
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final

_PREFIX: Final = "ctdbpy.client."

MOVED_MODULES: Final = {
    "applying": "ctdbpy.admin.configuration.rollout",
    "cluster_backups": "ctdbpy.admin.backup",
    "cluster_backups.archive": "ctdbpy.admin.backup.archive",
    "cluster_backups.belongings": "ctdbpy.admin.backup.collection",
    "cluster_backups.installing": "ctdbpy.admin.backup.installation",
    "cluster_backups.making": "ctdbpy.admin.backup.creation",
    "cluster_backups.manifest": "ctdbpy.admin.backup.manifest",
    "cluster_backups.opening": "ctdbpy.admin.backup.extraction",
    "cluster_backups.renewal": "ctdbpy.admin.backup.remapping",
    "cluster_backups.sealing": "ctdbpy.admin.backup.encryption",
    "commands": "ctdbpy.admin.commands",
    "commands.addresses": "ctdbpy.admin.commands.addresses",
    "commands.answers": "ctdbpy.admin.commands.answers",
    "commands.cluster": "ctdbpy.admin.commands.cluster",
    "commands.configuration": "ctdbpy.admin.commands.configuration",
    "commands.counters": "ctdbpy.admin.commands.counters",
    "commands.daemons": "ctdbpy.admin.commands.daemons",
    "commands.databases": "ctdbpy.admin.commands.databases",
    "commands.fences": "ctdbpy.admin.commands.fences",
    "commands.nodes": "ctdbpy.admin.commands.nodes",
    "commands.questions": "ctdbpy.admin.commands.confirmations",
    "commands.reasons": "ctdbpy.admin.commands.reasons",
    "commands.scripts": "ctdbpy.admin.commands.scripts",
    "commands.states": "ctdbpy.admin.commands.states",
    "commands.table": "ctdbpy.admin.commands.table",
    "commands.targets": "ctdbpy.admin.commands.targets",
    "configurations": "ctdbpy.admin.configuration.comparison",
    "drain": "ctdbpy.admin.drain",
    "grants": "ctdbpy.admin.access.grants",
    "link_security": "ctdbpy.admin.health.link_security",
    "page_links": "ctdbpy.admin.access.login_links",
    "remote": "ctdbpy.admin.remote",
    "remote.blocking": "ctdbpy.admin.remote.blocking",
    "remote.clocks": "ctdbpy.admin.remote.clocks",
    "remote.credentials": "ctdbpy.admin.remote.credentials",
    "remote.following": "ctdbpy.admin.remote.watch",
    "remote.messages": "ctdbpy.admin.remote.messages",
    "remote.schema": "ctdbpy.admin.remote.schema",
    "remote.services": "ctdbpy.admin.remote.services",
    "remote.targets": "ctdbpy.admin.remote.targets",
    "remote.waiting": "ctdbpy.admin.remote.aio",
    "rollback": "ctdbpy.admin.configuration.rollback",
    "sight": "ctdbpy.admin.health.snapshot",
    "verdict": "ctdbpy.admin.health.verdict",
    "witness": "ctdbpy.admin.witness",
}

#: By old module and old name: the name in the moved module, or `MODULE:NAME` if it is in another module.
RENAMED: Final[dict[str, dict[str, str]]] = {}


class AliasImporter:
    """A finder and loader for `sys.meta_path`. It makes modules with the same objects as the moved ones."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        old = fullname.removeprefix(_PREFIX)
        if old == fullname or old not in MOVED_MODULES:
            return None
        loader: Any = self
        is_package = any(other.startswith(f"{old}.") for other in MOVED_MODULES)
        return ModuleSpec(fullname, loader, is_package=is_package)

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an empty module."""

    def exec_module(self, module: ModuleType) -> None:
        old = module.__name__.removeprefix(_PREFIX)
        moved = importlib.import_module(MOVED_MODULES[old])
        module.__doc__ = moved.__doc__
        for name, value in vars(moved).items():
            # A submodule is imported through its own alias, which has the old names.
            if not name.startswith("__") and f"{old}.{name}" not in MOVED_MODULES:
                setattr(module, name, value)
        for name, new in RENAMED.get(old, {}).items():
            home, _, new_name = new.rpartition(":")
            setattr(module, name, getattr(importlib.import_module(home) if home else moved, new_name))

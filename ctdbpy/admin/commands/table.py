# SPDX-License-Identifier: GPL-3.0-or-later
"""All commands, collected from the `@command` decorators in this package."""

from __future__ import annotations

import importlib
import pkgutil
from typing import Final

from ctdbpy.admin import commands
from ctdbpy.admin.commands.definition import DEFINITIONS, Command, Role


def _collect() -> dict[str, dict[Command, Role]]:
    for module in pkgutil.iter_modules(commands.__path__):
        importlib.import_module(f"{commands.__name__}.{module.name}")
    services: dict[str, dict[Command, Role]] = {}
    # Sorted, so that generated files do not depend on the order of imports.
    for function, each in sorted(DEFINITIONS.items(), key=lambda item: item[0].__module__):
        services.setdefault(each.service, {})[function] = each.role
    return services


#: The commands of each gRPC service, with their required roles.
COMMANDS: Final = _collect()
ROLES: Final = {function: each.role for function, each in DEFINITIONS.items()}
CONFIRMATIONS: Final = {
    function: each.confirmation for function, each in DEFINITIONS.items() if each.confirmation
}


def is_change(command: Command) -> bool:
    """True if the command changes something, so that a retried request must not run it again."""
    return DEFINITIONS[command].is_change


def method_name(command: Command) -> str:
    """The name of the command's gRPC method."""
    return DEFINITIONS[command].method

# SPDX-License-Identifier: GPL-3.0-or-later
"""The commands of the API, by service, and the role that a caller over the network needs for each.

A method of the API has the name of its command, in Python's spelling: `Nodes.Drain` is `nodes.drain`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import IntEnum
from typing import Any, Final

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


class Role(IntEnum):
    """What a caller may do. Each role may do everything that those before it may."""

    VIEW = 1
    """Look at states, events and counters."""
    OPERATE = 2
    """Take nodes out of service and back, and move addresses."""
    ADMINISTER = 3
    """Everything: also records, the configuration, and ending daemons."""


Command = Callable[..., Any]

COMMANDS: Final[Mapping[str, Mapping[Command, Role]]] = {
    "Cluster": {
        cluster.judge: Role.VIEW,
        cluster.status: Role.VIEW,
        cluster.leader: Role.VIEW,
        cluster.lmasters: Role.VIEW,
        cluster.mode: Role.VIEW,
        cluster.lock_status: Role.VIEW,
        reasons.why: Role.VIEW,
        reasons.why_address: Role.VIEW,
        reasons.why_recovery: Role.VIEW,
        counters.activity: Role.VIEW,
        cluster.recover: Role.OPERATE,
    },
    "Nodes": {
        nodes.list_: Role.VIEW,
        nodes.ping: Role.VIEW,
        nodes.uptime: Role.VIEW,
        nodes.roles: Role.VIEW,
        counters.history: Role.VIEW,
        nodes.drain: Role.OPERATE,
        nodes.resume: Role.OPERATE,
        nodes.disable: Role.OPERATE,
        nodes.enable: Role.OPERATE,
        nodes.stop: Role.OPERATE,
        nodes.continue_: Role.OPERATE,
        nodes.ban: Role.OPERATE,
        nodes.unban: Role.OPERATE,
        nodes.set_role: Role.ADMINISTER,
        nodes.shutdown: Role.ADMINISTER,
        nodes.confirm_off: Role.ADMINISTER,
        daemons.reload: Role.ADMINISTER,
        counters.statistics_reset: Role.OPERATE,
        counters.statistics: Role.VIEW,
        daemons.runstate: Role.VIEW,
        daemons.pid: Role.VIEW,
        daemons.process: Role.VIEW,
    },
    "Addresses": {
        addresses.list_: Role.VIEW,
        addresses.info: Role.VIEW,
        addresses.interfaces: Role.VIEW,
        addresses.connections: Role.VIEW,
        addresses.move: Role.OPERATE,
        addresses.distribute: Role.OPERATE,
        addresses.add: Role.ADMINISTER,
        addresses.delete: Role.ADMINISTER,
        addresses.reload: Role.ADMINISTER,
        addresses.link_state: Role.ADMINISTER,
        addresses.announce: Role.ADMINISTER,
        addresses.connection_add: Role.ADMINISTER,
        addresses.connection_delete: Role.ADMINISTER,
    },
    "Databases": {
        databases.list_: Role.VIEW,
        databases.status: Role.VIEW,
        databases.hot: Role.VIEW,
        databases.why: Role.VIEW,
        databases.get: Role.ADMINISTER,
        databases.put: Role.ADMINISTER,
        databases.attach: Role.ADMINISTER,
        databases.detach: Role.ADMINISTER,
        databases.wipe: Role.ADMINISTER,
        databases.vacuum: Role.ADMINISTER,
        databases.mode: Role.ADMINISTER,
        databases.freeze: Role.ADMINISTER,
        databases.thaw: Role.ADMINISTER,
        databases.seqnum: Role.VIEW,
        databases.statistics: Role.VIEW,
        databases.load: Role.ADMINISTER,
        databases.push: Role.ADMINISTER,
    },
    "Fences": {
        fences.status: Role.VIEW,
        fences.test: Role.OPERATE,
        fences.history: Role.VIEW,
    },
    "Events": {
        reasons.events: Role.VIEW,
    },
    "Scripts": {
        scripts.status: Role.VIEW,
        scripts.run: Role.ADMINISTER,
    },
    "Configuration": {
        # The fence command may have a password.
        configuration.show: Role.ADMINISTER,
        configuration.tunables: Role.VIEW,
        configuration.log_level: Role.VIEW,
        configuration.check: Role.ADMINISTER,
        configuration.apply: Role.ADMINISTER,
        configuration.set_tunable: Role.ADMINISTER,
        configuration.set_log_level: Role.ADMINISTER,
        configuration.get_tunable: Role.VIEW,
    },
}

ROLES: Final[Mapping[Command, Role]] = {
    command: role for commands in COMMANDS.values() for command, role in commands.items()
}

#: Commands that need a role above `VIEW` although they change nothing.
_READS: Final = frozenset({databases.get, fences.test, configuration.show, configuration.check})
#: Methods whose name is not that of the command.
_NAMES: Final[Mapping[Command, str]] = {reasons.events: "List"}


def is_change(command: Command) -> bool:
    """True if the command changes something. It must not act twice if a caller repeats its request."""
    return ROLES[command] is not Role.VIEW and command not in _READS


def method_name(command: Command) -> str:
    """The name of the command's method in the API."""
    return _NAMES.get(command) or "".join(word.title() for word in command.__name__.strip("_").split("_"))

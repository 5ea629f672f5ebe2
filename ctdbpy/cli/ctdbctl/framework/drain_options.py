# SPDX-License-Identifier: GPL-3.0-or-later
"""The options of all commands that drain a node."""

from __future__ import annotations

from typing import Any, Final

import click

from ctdbpy.cli.ctdbctl.framework.quantities import TIMEOUT
from ctdbpy.wire.maintenance import CLIENTS_TIMEOUT_S

CLIENTS_LIMIT: Final[dict[str, Any]] = {
    "type": TIMEOUT,
    "metavar": "TIME",
    "default": CLIENTS_TIMEOUT_S,
    "show_default": False,
    "help": "How long to wait for SMB clients to close their files: 90, 10min, 8h. "
    f"Default: {CLIENTS_TIMEOUT_S:g} s.",
}

clients_limit_option = click.option("--clients-limit", "clients_limit_s", **CLIENTS_LIMIT)
give_up_option = click.option(
    "--give-up", is_flag=True, help="At the deadline, cut no client off: let the node serve again, and fail."
)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs node actions (`ctdbpy.services.runtime.actions`) on one node or on several at once."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Final, ParamSpec, TypeVar

from ctdbpy.client.connection import Connection
from ctdbpy.errors import ClientError
from ctdbpy.services.runtime.actions import Action
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import ACTION_FAILED, ACTION_TIMEOUT_S

P = ParamSpec("P")
R = TypeVar("R")

#: The node needs some more seconds to kill an action that has timed out.
_TIMEOUT_S: Final = ACTION_TIMEOUT_S + 8


def run_on_nodes(
    connection: Connection, nodes: Iterable[int], action: Action[P, R], /, *args: P.args, **kwargs: P.kwargs
) -> tuple[dict[int, R], dict[int, str]]:
    """Returns the results and the errors, both by pnn. Give the action's arguments by keyword."""
    assert not args
    pnns = list(nodes)
    request = json.dumps({"action": action.name, "arguments": kwargs})
    replies = connection.controls(Control.RUN_ACTION, request, nodes=pnns, timeout_s=_TIMEOUT_S)
    results: dict[int, R] = {}
    errors: dict[int, str] = {}
    for pnn in pnns:
        if (reply := replies.get(pnn)) is None:
            errors[pnn] = f"no answer within {_TIMEOUT_S:g} s"
        elif reply.status == 0:
            results[pnn] = json.loads(reply.data)
        elif reply.status == ACTION_FAILED:
            errors[pnn] = reply.error
        else:
            errors[pnn] = f"it cannot be reached, or runs an older release ({reply.error or reply.status})"
    return results, errors


def run_on_node(
    connection: Connection, pnn: int, action: Action[P, R], /, *args: P.args, **kwargs: P.kwargs
) -> R:
    """Returns the action's result. Raises ClientError."""
    results, errors = run_on_nodes(connection, [pnn], action, *args, **kwargs)
    if errors:
        raise ClientError(f"node {pnn}: {errors[pnn]}")
    return results[pnn]

# SPDX-License-Identifier: GPL-3.0-or-later
"""Maps exceptions to a gRPC status and a machine-readable `Problem`."""

from __future__ import annotations

from typing import Any, Final

import grpc

from ctdbpy.admin.commands.databases import Conflict
from ctdbpy.admin.remote.channels import PROBLEM_KEY
from ctdbpy.admin.remote.messages import new_message
from ctdbpy.api.authorization import PermissionDenied, StaleLogins, Unauthenticated
from ctdbpy.api.command_runner import Overloaded
from ctdbpy.api.event_stream import EventsLost
from ctdbpy.api.idempotency import OutcomeUnknown, RequestIdReused
from ctdbpy.client.connection import NoDaemon, Refused, TimeUp
from ctdbpy.client.databases import Unknown
from ctdbpy.errors import ClientError, CtdbpyError, InvalidArgument, NotFound
from ctdbpy.wire.text import valid_utf8

Code = grpc.StatusCode


class TraverseIncomplete(ClientError):
    """Records may be missing in a traverse."""


#: Exception class (most specific first), gRPC status, problem code, and default fix.
_ERROR_TABLE: Final[tuple[tuple[type[Exception], grpc.StatusCode, str, str], ...]] = (
    (
        Unauthenticated,
        Code.UNAUTHENTICATED,
        "no_credentials",
        "make some on a node: 'ctdbctl api grant NAME'",
    ),
    (PermissionDenied, Code.PERMISSION_DENIED, "role_too_low", "ask an administrator for a higher role"),
    (StaleLogins, Code.UNAVAILABLE, "stale_grants", "ask another node"),
    (EventsLost, Code.OUT_OF_RANGE, "events_lost", "begin without a position"),
    (RequestIdReused, Code.ALREADY_EXISTS, "request_id_used", "use a new id for each request"),
    (OutcomeUnknown, Code.ABORTED, "unsure", "look at the cluster first"),
    (TraverseIncomplete, Code.ABORTED, "incomplete", "ask again"),
    (Conflict, Code.ABORTED, "conflict", "read the records again"),
    (Overloaded, Code.RESOURCE_EXHAUSTED, "busy", "try again later"),
    (NoDaemon, Code.UNAVAILABLE, "no_daemon", "start ctdbpyd on this node, or ask another one"),
    (TimeUp, Code.DEADLINE_EXCEEDED, "time_up", "see 'ctdbctl why', and ask again"),
    (Unknown, Code.NOT_FOUND, "not_found", "see 'ctdbctl db list'"),
    # Released clients expect the problem code "cannot" for these two.
    (NotFound, Code.NOT_FOUND, "cannot", "check the name or number"),
    (InvalidArgument, Code.INVALID_ARGUMENT, "cannot", "see the comments in ctdbpy/api/v1"),
    (Refused, Code.FAILED_PRECONDITION, "refused", "see 'ctdbctl why' and the log of the node"),
    (ValueError, Code.INVALID_ARGUMENT, "wrong_request", "see the comments in ctdbpy/api/v1"),
    (CtdbpyError, Code.FAILED_PRECONDITION, "cannot", "see 'ctdbctl why'"),
    (Exception, Code.INTERNAL, "defect", "the journal of ctdbpy-api has the details; please report them"),
)
#: gRPC refuses longer metadata, and the caller would get no reason at all.
_TEXT_MAX: Final = 1000


async def abort_call(context: Any, error: Exception) -> None:
    """Abort a call with this error. Does not return."""
    status, code, repair = next(row[1:] for row in _ERROR_TABLE if isinstance(error, row[0]))
    text = str(error) if isinstance(error, CtdbpyError | ValueError) else f"{type(error).__name__} in the API"
    reason, _, hint = valid_utf8(text).partition("; ")
    reason, repair = _truncate(reason), _truncate(hint or repair)
    problem = new_message("Problem", code=code, reason=reason, repair=repair)
    await context.abort(status, f"{reason}; {repair}", ((PROBLEM_KEY, problem.SerializeToString()),))


def _truncate(text: str) -> str:
    return text if len(text) <= _TEXT_MAX else f"{text[:_TEXT_MAX]}…"

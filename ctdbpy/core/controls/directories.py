# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls of a directory rebuild, and those that confirm the handover of a drained node's records."""

from __future__ import annotations

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler, attached_database, daemons_only
from ctdbpy.core.messaging.requests import OK, ControlReply, ControlRequest, refuse
from ctdbpy.core.recovery.generations import is_later
from ctdbpy.wire.constants import INVALID_GENERATION
from ctdbpy.wire.controls import Control
from ctdbpy.wire.directory import DirectoryData, DirectoryRequest, DirectoryStep
from ctdbpy.wire.structures import DbGeneration, DbGenerations, TransDb


def _get_rebuild_state(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    components.directories.on_survey()
    return ControlReply(data=components.directories.describe().pack())


async def _rebuild(components: Components, _request: ControlRequest, args: DirectoryRequest) -> ControlReply:
    if args.step not in set(DirectoryStep):
        return refuse(f"there is no step {args.step}")
    database = attached_database(components, args.plan.db_id)
    await components.directories.run_step(database, DirectoryStep(args.step), args.plan)
    return OK


def _claim_ranges(components: Components, request: ControlRequest, ranges: DirectoryData) -> ControlReply:
    return _reply_to(ranges, components.directories.assign_ranges(ranges, request.pnn))


def _look_up_ranges(components: Components, _request: ControlRequest, ranges: DirectoryData) -> ControlReply:
    """This node takes the ranges that no node has claimed, which spreads them evenly."""
    return _reply_to(ranges, components.directories.assign_ranges(ranges, components.state.pnn))


async def _report(components: Components, request: ControlRequest, report: DirectoryData) -> ControlReply:
    await components.directories.add_report(report, request.pnn)
    return _reply_to(report, b"")


async def _fetch(components: Components, _request: ControlRequest, keys: DirectoryData) -> ControlReply:
    return _reply_to(keys, await components.directories.read_copies(keys))


def _confirm_copy(components: Components, _request: ControlRequest, rebuilt: TransDb) -> ControlReply:
    database = attached_database(components, rebuilt.db_id)
    generation = database.inactive_generation
    # A late confirmation may be about the copy with which this node left the time before.
    if generation == INVALID_GENERATION or not is_later(rebuilt.tid, generation):
        return refuse(f"this node did not leave with a copy of {database.name!r} from before that recovery")
    database.is_copy_confirmed = True
    return OK


def _get_unconfirmed_copies(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    databases = components.freezes.unconfirmed_copies()
    if databases is None:
        return refuse("this node is active, or has not been a member since it started")
    entries = (DbGeneration(each.db_id, each.inactive_generation) for each in databases)
    return ControlReply(data=DbGenerations(tuple(entries)).pack())


def _reply_to(request: DirectoryData, data: bytes) -> ControlReply:
    return ControlReply(data=DirectoryData(request.db_id, request.generation, data).pack())


HANDLERS: dict[Control, Handler] = {
    Control.GET_REBUILD_STATE: daemons_only(_get_rebuild_state),
    Control.REBUILD_DIRECTORY: daemons_only(_rebuild),
    Control.CLAIM_RANGES: daemons_only(_claim_ranges),
    Control.LOOK_UP_RANGES: daemons_only(_look_up_ranges),
    Control.REPORT_COPIES: daemons_only(_report),
    Control.FETCH_COPIES: daemons_only(_fetch),
    Control.CONFIRM_LEFT_COPY: daemons_only(_confirm_copy),
    Control.GET_UNCONFIRMED_COPIES: _get_unconfirmed_copies,
}
